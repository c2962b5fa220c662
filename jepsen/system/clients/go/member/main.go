// A member of a group: franz-go. See ../../member.
// Usage: member BOOTSTRAP TOPIC GROUP PROTOCOL FILE
package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	topic = os.Args[2]
	file  *os.File
	mu    sync.Mutex
	held  []int32
)

func now() int64 { return time.Now().UnixMilli() }

// changes tells what is held once these partitions have come, or gone.
func changes(come bool) func(context.Context, *kgo.Client, map[string][]int32) {
	return func(_ context.Context, _ *kgo.Client, parts map[string][]int32) {
		mu.Lock()
		defer mu.Unlock()
		held = slices.DeleteFunc(held, func(p int32) bool { return slices.Contains(parts[topic], p) })
		if come {
			held = append(held, parts[topic]...)
		}
		slices.Sort(held)
		fmt.Fprintln(file, "holds", now(), strings.Trim(fmt.Sprint(held), "[]"))
	}
}

func main() {
	var err error
	if file, err = os.OpenFile(os.Args[5], os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644); err != nil {
		panic(err)
	}
	opts := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ConsumerGroup(os.Args[3]), kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(), kgo.FetchMinBytes(100_000), kgo.FetchMaxWait(500 * time.Millisecond),
		kgo.OnPartitionsAssigned(changes(true)), kgo.OnPartitionsRevoked(changes(false)), kgo.OnPartitionsLost(changes(false)),
	}
	if os.Args[4] == "consumer" {
		opts = append(opts, kgo.ServerSideBalancer(), kgo.Balancers(kgo.RangeBalancer()))
	} else {
		opts = append(opts, kgo.SessionTimeout(6*time.Second), kgo.HeartbeatInterval(500*time.Millisecond))
	}
	client, err := kgo.NewClient(opts...)
	if err != nil {
		panic(err)
	}
	running, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	for running.Err() == nil {
		fetches := client.PollRecords(running, 500)
		fetches.EachError(func(_ string, p int32, err error) { fmt.Println(p, err) })
		var lines bytes.Buffer
		offsets := map[int32]int64{}
		fetches.EachRecord(func(r *kgo.Record) {
			fmt.Fprintln(&lines, "seen", r.Partition, r.Offset, string(bytes.Fields(r.Value)[1]))
			offsets[r.Partition] = r.Offset + 1
		})
		file.Write(lines.Bytes())
		if len(offsets) > 0 {
			if err := client.CommitRecords(context.Background(), fetches.Records()...); err != nil {
				fmt.Fprintln(file, "refused", now(), strings.TrimSuffix(strings.Fields(err.Error())[0], ":"))
			} else {
				for p, at := range offsets {
					fmt.Fprintln(file, "committed", now(), p, at)
				}
			}
		}
		client.AllowRebalance()
	}
	client.CloseAllowingRebalance()
}
