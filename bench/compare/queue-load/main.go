// Consumes a topic from its start in a new share group, and prints the confirmed records per second.
// The first tenth, in which the members join, and the last tenth, in which they run out of work, are not timed.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var (
	broker    = flag.String("broker", "127.0.0.1:9092", "address of a broker")
	topic     = flag.String("topic", "queue", "an existing topic")
	records   = flag.Int64("records", 1_000_000, "records to consume")
	consumers = flag.Int("consumers", 8, "members of the group")
	work      = flag.Duration("work", 0, "time that a consumer sleeps for each record")
	longest   = flag.Duration("longest", 15*time.Second, "ends the timed part early")
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connect(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(*broker))...)
	check(err)
	return client
}

func newGroup() string {
	const groupResource = 32
	group, earliest := fmt.Sprint("workers-", time.Now().UnixNano()), "earliest"
	request := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: groupResource, ResourceName: group,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: &earliest}},
	}}}
	response, err := request.RequestWith(context.Background(), connect())
	check(err)
	check(kerr.ErrorForCode(response.Resources[0].ErrorCode))
	return group
}

func consume(group string, confirmed *atomic.Int64) {
	client := connect(kgo.ShareGroup(group), kgo.ConsumeTopics(*topic), kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
		check(results.Error())
	}))
	for {
		polled := client.PollFetches(context.Background()).Records()
		time.Sleep(*work * time.Duration(len(polled)))
		client.MarkAcks(kgo.AckAccept)
		check(client.FlushAcks(context.Background()))
		confirmed.Add(int64(len(polled)))
	}
}

func main() {
	flag.Parse()
	var confirmed atomic.Int64
	group := newGroup()
	for range *consumers {
		go consume(group, &confirmed)
	}
	await := func(count int64) (int64, time.Time) {
		for end := time.Now().Add(*longest); confirmed.Load() < count && time.Now().Before(end); {
			time.Sleep(time.Millisecond)
		}
		return confirmed.Load(), time.Now()
	}
	first, started := await(*records / 10)
	last, ended := await(*records * 9 / 10)
	fmt.Println(float64(last-first)/ended.Sub(started).Seconds(), last)
}
