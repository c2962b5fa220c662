// Command share consumes a topic in a share group: share BOOTSTRAP TOPIC GROUP COUNT.
// It releases the first delivery of each value that ends in 0, and accepts the rest until it has COUNT. It prints each value with its delivery count.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	count, err := strconv.Atoi(os.Args[4])
	must(err)
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ConsumeTopics(os.Args[2]), kgo.ShareGroup(os.Args[3]))
	must(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for count > 0 {
		fetches := client.PollFetches(ctx)
		must(fetches.Err())
		for _, record := range fetches.Records() {
			fmt.Println(string(record.Value), record.DeliveryCount())
			if record.DeliveryCount() == 1 && bytes.HasSuffix(record.Value, []byte("0")) {
				record.Ack(kgo.AckRelease)
			} else {
				record.Ack(kgo.AckAccept)
				count--
			}
		}
		must(client.FlushAcks(ctx))
	}
}
