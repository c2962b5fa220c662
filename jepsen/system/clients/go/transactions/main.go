// The scenario of jepsen/system/lib/transactions.py with franz-go or sarama. Neither sends offsets in a transaction that it aborts.
// Usage: transactions franz|sarama BOOTSTRAP NAME
package main

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

const partitions = 3

var (
	ctx       = context.Background()
	bootstrap = strings.Split(os.Args[2], ",")
	name      = os.Args[3]
	output    = name + "-output"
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

func runFranz() {
	options := []kgo.Opt{kgo.SeedBrokers(bootstrap...), kgo.TransactionalID(name), kgo.RecordPartitioner(kgo.ManualPartitioner())}
	begin := func(client *kgo.Client, topic, value string) {
		check(client.BeginTransaction())
		for partition := range int32(partitions) {
			check(client.ProduceSync(ctx, &kgo.Record{Topic: topic, Partition: partition, Value: []byte(value)}).FirstErr())
		}
	}
	first := must(kgo.NewClient(options...))
	begin(first, name, "committed")
	check(first.EndTransaction(ctx, kgo.TryCommit))
	begin(first, name, "aborted")
	check(first.EndTransaction(ctx, kgo.TryAbort))
	begin(first, name, "fenced")

	session := must(kgo.NewGroupTransactSession(append(options,
		kgo.ConsumerGroup(name), kgo.ConsumeTopics(name), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...))
	defer session.Close()
	second := session.Client()
	_, _, err := second.ProducerID(ctx)
	check(err)
	fmt.Println("fenced:", first.EndTransaction(ctx, kgo.TryCommit))
	begin(second, name, "last")
	check(second.EndTransaction(ctx, kgo.TryCommit))

	check(session.Begin())
	for remaining := partitions; remaining > 0; {
		fetches := session.PollFetches(ctx)
		check(fetches.Err())
		for _, record := range fetches.Records() {
			check(session.ProduceSync(ctx, &kgo.Record{Topic: output, Partition: record.Partition, Value: record.Value}).FirstErr())
			if string(record.Value) == "last" {
				remaining--
			}
		}
	}
	if !must(session.End(ctx, kgo.TryCommit)) {
		panic("the session aborted its transaction")
	}

	begin(second, output, "aborted")
	check(second.EndTransaction(ctx, kgo.TryAbort))
}

func runSarama() {
	config := sarama.NewConfig()
	config.Version = sarama.V3_6_0_0
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.Transaction.ID = name
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	send := func(producer sarama.SyncProducer, topic string, partition int32, value string) {
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Partition: partition, Value: sarama.StringEncoder(value)})
		check(err)
	}
	begin := func(producer sarama.SyncProducer, topic, value string) {
		check(producer.BeginTxn())
		for partition := range int32(partitions) {
			send(producer, topic, partition, value)
		}
	}
	first := must(sarama.NewSyncProducer(bootstrap, config))
	begin(first, name, "committed")
	check(first.CommitTxn())
	begin(first, name, "aborted")
	check(first.AbortTxn())
	begin(first, name, "fenced")
	second := must(sarama.NewSyncProducer(bootstrap, config))
	fmt.Println("fenced:", first.CommitTxn())
	begin(second, name, "last")
	check(second.CommitTxn())

	consumer := must(sarama.NewConsumer(bootstrap, config))
	check(second.BeginTxn())
	for partition := range int32(partitions) {
		for message := range must(consumer.ConsumePartition(name, partition, sarama.OffsetOldest)).Messages() {
			send(second, output, partition, string(message.Value))
			if string(message.Value) == "last" {
				check(second.AddMessageToTxn(message, name, nil))
				break
			}
		}
	}
	check(second.CommitTxn())

	begin(second, output, "aborted")
	check(second.AbortTxn())
}

func main() {
	map[string]func(){"franz": runFranz, "sarama": runSarama}[os.Args[1]]()
}
