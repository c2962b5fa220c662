// The load of jepsen/bench/security_bench.py: one franz-go client that produces or consumes 1 KiB records over SASL_SSL with PLAIN.
// Prints one line of JSON: the bytes of values that were acknowledged or read after the settling time, and the seconds that took.
package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

const recordBytes = 1024

var (
	bootstrap  = flag.String("bootstrap", "", "host:port")
	authority  = flag.String("authority", "", "PEM file of the certificate authority")
	user       = flag.String("user", "", "user name")
	password   = flag.String("password", "", "password")
	topic      = flag.String("topic", "", "topic")
	consuming  = flag.Bool("consume", false, "consume from the start of the topic instead of producing")
	batchBytes = flag.Int("batch-bytes", 1_000_000, "size limit of a batch, or of a partition's data in a fetch")
	limit      = flag.Int64("bytes", 1<<62, "stop after this many bytes")
	seconds    = flag.Float64("seconds", 60, "stop this long after the settling time")
	settle     = flag.Float64("settle", 0, "seconds at the start that are not measured")
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

func produce(ctx context.Context, client *kgo.Client, done *atomic.Int64) {
	value := make([]byte, recordBytes)
	rand.Read(value)
	acknowledged := func(_ *kgo.Record, err error) {
		check(err)
		done.Add(recordBytes)
	}
	for sent := int64(0); sent < *limit && ctx.Err() == nil; sent += recordBytes {
		client.Produce(context.Background(), &kgo.Record{Topic: *topic, Value: value}, acknowledged)
	}
	check(client.Flush(context.Background()))
}

func consume(ctx context.Context, client *kgo.Client, done *atomic.Int64) {
	client.AddConsumeTopics(*topic)
	for done.Load() < *limit {
		fetches := client.PollFetches(ctx)
		if ctx.Err() != nil {
			return
		}
		check(fetches.Err())
		done.Add(int64(fetches.NumRecords()) * recordBytes)
	}
}

func main() {
	flag.Parse()
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(*authority)))
	client := must(kgo.NewClient(kgo.SeedBrokers(*bootstrap), kgo.DialTLSConfig(config),
		kgo.SASL(plain.Auth{User: *user, Pass: *password}.AsMechanism()),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(5*time.Millisecond),
		kgo.ProducerBatchMaxBytes(int32(*batchBytes)), kgo.MaxBufferedRecords(32*(*batchBytes/recordBytes)),
		kgo.FetchMaxPartitionBytes(int32(*batchBytes))))
	defer client.Close()
	check(client.Ping(context.Background()))

	ctx, cancel := context.WithTimeout(context.Background(), duration(*settle+*seconds))
	defer cancel()
	load := produce
	if *consuming {
		load = consume
	}
	var done atomic.Int64
	var group sync.WaitGroup
	group.Go(func() { load(ctx, client, &done) })
	time.Sleep(duration(*settle))
	start, before := time.Now(), done.Load()
	group.Wait()
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{"bytes": done.Load() - before, "seconds": time.Since(start).Seconds()}))
}
