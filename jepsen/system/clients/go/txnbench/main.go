// The load of jepsen/bench/transaction_bench.py: franz-go producers that each commit one transaction after another. Prints one line of JSON.
// Usage: txnbench BOOTSTRAP TOPIC PARTITIONS PRODUCERS DURATION
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const recordsPerTransaction, recordBytes = 10, 100

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// transact returns the duration of the commit, which includes flushing the records as in the Java client, and that of EndTxn alone.
func transact(client *kgo.Client, partitions int) (commit, end time.Duration) {
	ctx := context.Background()
	check(client.BeginTransaction())
	for n := range recordsPerTransaction {
		record := &kgo.Record{Partition: int32(n % partitions), Value: make([]byte, recordBytes)}
		client.Produce(ctx, record, func(_ *kgo.Record, err error) { check(err) })
	}
	start := time.Now()
	check(client.Flush(ctx))
	flushed := time.Now()
	check(client.EndTransaction(ctx, kgo.TryCommit))
	return time.Since(start), time.Since(flushed)
}

func percentileMs(durations []time.Duration, percent int) float64 {
	slices.Sort(durations)
	return durations[len(durations)*percent/100].Seconds() * 1000
}

func main() {
	topic, partitions, producers, duration := os.Args[2], must(strconv.Atoi(os.Args[3])), must(strconv.Atoi(os.Args[4])), must(time.ParseDuration(os.Args[5]))
	var group sync.WaitGroup
	clients := make([]*kgo.Client, producers)
	for n := range clients {
		clients[n] = must(kgo.NewClient(kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.TransactionalID(fmt.Sprint(topic, "-", n)),
			kgo.DefaultProduceTopic(topic), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing(),
			kgo.ProducerBatchCompression(kgo.NoCompression())))
		// The first transaction opens the connections, and is not measured.
		group.Go(func() { transact(clients[n], partitions) })
	}
	group.Wait()

	var mutex sync.Mutex
	var commits, ends []time.Duration
	start := time.Now()
	for _, client := range clients {
		group.Go(func() {
			for time.Since(start) < duration {
				commit, end := transact(client, partitions)
				mutex.Lock()
				commits, ends = append(commits, commit), append(ends, end)
				mutex.Unlock()
			}
		})
	}
	group.Wait()
	check(json.NewEncoder(os.Stdout).Encode(map[string]float64{
		"per_second":    float64(len(commits)) / time.Since(start).Seconds(),
		"commit_p50_ms": percentileMs(commits, 50),
		"commit_p99_ms": percentileMs(commits, 99),
		"end_p99_ms":    percentileMs(ends, 99),
	}))
}
