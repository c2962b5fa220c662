// The load of jepsen/bench/share_bench.py: share sessions that fetch partition 0 of a topic from its leader. As in the Java consumer, each fetch
// asks for 500 records and accepts those of the previous one. The records are not decoded, so that the client needs little CPU time.
// It prints `started` at the first confirmed acknowledgement, and a line of JSON after COUNT of them or after DURATION.
// It rejects the offsets that are multiples of REJECT_EVERY instead, unless that is 0.
// Usage: sharebench LEADER TOPIC_ID GROUP CONSUMERS COUNT DURATION REJECT_EVERY
package main

import (
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The response header is a correlation id and an empty list of tags.
const maxRecords, accept, reject, headerBytes = 500, 1, 3, 5

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

type connection struct {
	net.Conn
	buffer []byte
}

func (c *connection) fetch(request *kmsg.ShareFetchRequest) *kmsg.ShareFetchResponse {
	must(c.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("sharebench")).AppendRequest(nil, request, request.ShareSessionEpoch)))
	var prefix [4]byte
	must(io.ReadFull(c, prefix[:]))
	size := int(binary.BigEndian.Uint32(prefix[:]))
	c.buffer = slices.Grow(c.buffer[:0], size)[:size]
	must(io.ReadFull(c, c.buffer))
	response := request.ResponseKind().(*kmsg.ShareFetchResponse)
	check(response.ReadFrom(c.buffer[headerBytes:]))
	check(kerr.ErrorForCode(response.ErrorCode))
	return response
}

// acknowledgeTypes has one type for the whole range, or one for each offset.
func acknowledgeTypes(first, last, rejectEvery int64) []int8 {
	if rejectEvery == 0 {
		return []int8{accept}
	}
	types := slices.Repeat([]int8{accept}, int(last-first+1))
	for offset := first; offset <= last; offset++ {
		if offset%rejectEvery == 0 {
			types[offset-first] = reject
		}
	}
	return types
}

// consume calls confirmed with the number of acknowledgements that each response confirms. Any error ends the program.
func consume(leader string, topic [16]byte, group, member string, rejectEvery int64, confirmed func(int64)) {
	c := connection{Conn: must(net.Dial("tcp", leader))}
	request := kmsg.NewPtrShareFetchRequest()
	request.Version, request.GroupID, request.MemberID = 2, &group, &member
	request.MaxWaitMillis, request.MinBytes, request.MaxBytes = 500, 1, 50<<20
	request.MaxRecords, request.BatchSize = maxRecords, maxRecords
	request.Topics = []kmsg.ShareFetchRequestTopic{{TopicID: topic, Partitions: make([]kmsg.ShareFetchRequestTopicPartition, 1)}}
	batches := &request.Topics[0].Partitions[0].AcknowledgementBatches
	for pending := int64(0); ; request.ShareSessionEpoch++ {
		response := c.fetch(request)
		acknowledged := pending
		*batches, pending = nil, 0
		for _, topic := range response.Topics {
			for _, partition := range topic.Partitions {
				check(kerr.ErrorForCode(partition.ErrorCode))
				check(kerr.ErrorForCode(partition.AcknowledgeErrorCode))
				for _, acquired := range partition.AcquiredRecords {
					if acquired.DeliveryCount != 1 {
						panic(fmt.Sprintf("offset %d has delivery count %d", acquired.FirstOffset, acquired.DeliveryCount))
					}
					types := acknowledgeTypes(acquired.FirstOffset, acquired.LastOffset, rejectEvery)
					*batches = append(*batches, kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch{
						FirstOffset: acquired.FirstOffset, LastOffset: acquired.LastOffset, AcknowledgeTypes: types})
					pending += acquired.LastOffset - acquired.FirstOffset + 1
				}
			}
		}
		confirmed(acknowledged)
	}
}

func main() {
	topic := [16]byte(must(hex.DecodeString(strings.ReplaceAll(os.Args[2], "-", ""))))
	consumers, count, duration := must(strconv.Atoi(os.Args[4])), must(strconv.ParseInt(os.Args[5], 10, 64)), must(time.ParseDuration(os.Args[6]))
	rejectEvery := must(strconv.ParseInt(os.Args[7], 10, 64))
	var total atomic.Int64
	done, first := make(chan struct{}), make(chan struct{})
	begin := sync.OnceFunc(func() { close(first) })
	for n := range consumers {
		go consume(os.Args[1], topic, os.Args[3], fmt.Sprint("member-", n), rejectEvery, func(records int64) {
			sum := total.Add(records)
			if sum > 0 {
				begin()
			}
			if sum >= count {
				done <- struct{}{}
			}
		})
	}
	// Loading the share partition is not measured.
	select {
	case <-first:
		fmt.Println("started")
	case <-time.After(time.Minute):
		panic("no acknowledgement was confirmed")
	}
	start, before := time.Now(), total.Load()
	select {
	case <-done:
	case <-time.After(duration):
	}
	check(json.NewEncoder(os.Stdout).Encode(map[string]float64{"records": float64(total.Load() - before), "seconds": time.Since(start).Seconds()}))
}
