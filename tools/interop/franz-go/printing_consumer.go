package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"
)

// printRecords prints the topic, partition, offset and value of each record until SIGTERM, for ../live.
// It logs in as alice, and trusts ca.pem in the folder.
func printRecords(bootstrap, folder, group, topic string) {
	client, err := kgo.NewClient(append(alice.settings(place{secured: folder}),
		kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	need(err, "creating a client")
	defer client.Close()
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for running.Err() == nil {
		fetched := client.PollFetches(running)
		fetched.EachError(func(_ string, _ int32, err error) { fmt.Fprintln(os.Stderr, err) })
		fetched.EachRecord(func(record *kgo.Record) {
			fmt.Println(record.Topic, record.Partition, record.Offset, string(record.Value))
		})
	}
	need(client.CommitUncommittedOffsets(soon()), "committing")
}
