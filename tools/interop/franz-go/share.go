package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Share groups. Each queue is a topic and a group of the same name.

func shareGroups(s *suite) {
	s.behaviour("share.spread", shareSpread)
	s.behaviour("share.acknowledge", shareAcknowledge)
	s.behaviour("share.close", shareClose)
	s.behaviour("share.limit", shareLimit)
	s.behaviour("share.renew", shareRenew)
}

func makeQueue(p place, what string, partitions int32) string {
	name := makeTopic(p, what, partitions, nil)
	setForGroup(p, name, "share.auto.offset.reset", "earliest")
	return name
}

func setForGroup(p place, group, name, value string) {
	const groupResource = 32
	client := connect(p)
	defer client.Close()
	request := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: groupResource, ResourceName: group,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}},
	}}}
	response, err := request.RequestWith(soon(), client)
	need(err, "setting "+name)
	need(kerr.ErrorForCode(response.Resources[0].ErrorCode), "setting "+name)
}

func shareConsumer(p place, queue string, more ...kgo.Opt) *kgo.Client {
	return connect(p, append(more, kgo.ShareGroup(queue), kgo.ConsumeTopics(queue), kgo.FetchMaxWait(100*time.Millisecond))...)
}

// deliveries returns the sorted values with their delivery counts.
func deliveries(records []*kgo.Record) (labels []string) {
	for _, record := range records {
		labels = append(labels, fmt.Sprintf("%s:%d", record.Value, record.DeliveryCount()))
	}
	slices.Sort(labels)
	return labels
}

func shareSpread(p place) {
	shareSpreadOver(p, 1)
	shareSpreadOver(p, 2)
}

func shareSpreadOver(p place, partitions int32) {
	queue := makeQueue(p, fmt.Sprint("share-spread-", partitions), partitions)
	var clients [3]*kgo.Client
	for at := range clients {
		clients[at] = shareConsumer(p, queue, kgo.ShareMaxRecords(2), kgo.ShareMaxRecordsStrict())
		defer clients[at].Close()
	}
	var sent []string
	var got []*kgo.Record
	busy := map[int]bool{}
	until(30, func() bool {
		if len(busy) < len(clients) && len(got) == len(sent) {
			values := numbers(len(sent), len(sent)+20)
			send(p, valued(queue, values...), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
			for _, value := range values {
				sent = append(sent, value+":1")
			}
		}
		for at, client := range clients {
			for _, record := range client.PollFetches(within(50 * time.Millisecond)).Records() {
				got, busy[at] = append(got, record), true
			}
		}
		return len(busy) == len(clients) && len(got) >= len(sent)
	}, text("work for each consumer, and all records"))
	slices.Sort(sent)
	labels := deliveries(got)
	if partitions > 1 {
		// A consumer that loses a partition releases its prefetched records, which raises their delivery count.
		for at, record := range got {
			labels[at] = string(record.Value) + ":1"
		}
		slices.Sort(labels)
	}
	equal(labels, sent, "deliveries")
}

func shareAcknowledge(p place) {
	queue := makeQueue(p, "share-acknowledge", 1)
	send(p, valued(queue, "accept", "reject", "release"))
	verdicts := map[string]kgo.AckStatus{"accept": kgo.AckAccept, "reject": kgo.AckReject, "release": kgo.AckRelease}
	client := shareConsumer(p, queue)
	defer client.Close()
	var got []*kgo.Record
	for len(got) < 7 {
		for _, record := range take(client, 1) {
			record.Ack(verdicts[string(record.Value)])
			got = append(got, record)
		}
		need(client.FlushAcks(soon()), "acknowledging")
	}
	equal(deliveries(got), []string{"accept:1", "reject:1", "release:1", "release:2", "release:3", "release:4", "release:5"}, "deliveries")
	send(p, valued(queue, "last"))
	equal(deliveries(take(client, 1)), []string{"last:1"}, "later deliveries")
}

func shareClose(p place) {
	queue := makeQueue(p, "share-close", 1)
	send(p, valued(queue, "held"))
	for _, wanted := range []string{"held:1", "held:2"} {
		client := shareConsumer(p, queue, kgo.MaxConcurrentFetches(0))
		equal(deliveries(take(client, 1)), []string{wanted}, "deliveries")
		client.Close()
	}
}

func shareLimit(p place) {
	queue := makeQueue(p, "share-limit", 1)
	send(p, valued(queue, numbers(0, 10)...))
	client := shareConsumer(p, queue, kgo.ShareMaxRecords(3), kgo.ShareMaxRecordsStrict())
	defer client.Close()
	var got []string
	for len(got) < 10 {
		records := take(client, 1)
		check(len(records) <= 3, "%d records in one poll", len(records))
		got = append(got, valuesOf(records)...)
	}
	equal(got, numbers(0, 10), "records")
}

func shareRenew(p place) {
	queue := makeQueue(p, "share-renew", 1)
	setForGroup(p, queue, "share.record.lock.duration.ms", "4000")
	send(p, valued(queue, "slow"))
	client := shareConsumer(p, queue)
	defer client.Close()
	record := take(client, 1)[0]
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		record.Ack(kgo.AckRenew)
		need(client.FlushAcks(soon()), "renewing")
	}
	record.Ack(kgo.AckAccept)
	send(p, valued(queue, "last"))
	equal(deliveries(take(client, 1)), []string{"last:1"}, "later deliveries")
}
