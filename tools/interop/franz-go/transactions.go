package main

import (
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Transactions: how they end, who may go on, and offsets that are committed with them.

func transactions(s *suite) {
	s.behaviour("transactions.ends", ends)
	s.behaviour("transactions.fenced", replaced)
	s.behaviour("transactions.offsets", writtenOn)
	s.behaviour("transactions.admin", administered)
}

var onlyCommitted = kgo.FetchIsolationLevel(kgo.ReadCommitted())

func transactional(p place, id string) *kgo.Client {
	client := connect(p, kgo.TransactionalID(p.name(id)))
	_, _, err := client.ProducerID(soon())
	need(err, "becoming the producer")
	return client
}

func end(client *kgo.Client, commit kgo.TransactionEndTry) error {
	need(client.Flush(soon()), "flushing")
	return client.EndTransaction(soon(), commit)
}

func ends(p place) {
	topic := makeTopic(p, "transactions-ends", 1, nil)
	producer := transactional(p, "ends")
	defer producer.Close()
	for _, commit := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort} {
		need(producer.BeginTransaction(), "beginning")
		need(end(producer, commit), "ending an empty one")
	}
	var every, committed []string
	for number := range 12 {
		values := []string{fmt.Sprintf("%d-0", number), fmt.Sprintf("%d-1", number), fmt.Sprintf("%d-2", number)}
		need(producer.BeginTransaction(), "beginning")
		need(producer.ProduceSync(soon(), valued(topic, values...)...).FirstErr(), "writing")
		every = append(every, values...)
		if number%3 == 2 {
			need(end(producer, kgo.TryAbort), "aborting")
		} else {
			need(end(producer, kgo.TryCommit), "committing")
			committed = append(committed, values...)
		}
	}
	equal(valuesOf(read(p, topic, len(committed), onlyCommitted)), committed, "committed records")
	equal(valuesOf(read(p, topic, len(every))), every, "all records")
	need(producer.BeginTransaction(), "beginning")
	need(producer.ProduceSync(soon(), valued(topic, "open")...).FirstErr(), "writing")
	equal(stableEnd(p, topic), endOf(p, topic)-1, "where readers of committed records end")
	need(end(producer, kgo.TryAbort), "aborting")
}

// stableEnd is where readers of committed records end.
func stableEnd(p place, topic string) int64 {
	found, err := admin(p).ListCommittedOffsets(soon(), topic)
	need(err, "asking for the end")
	end, _ := found.Lookup(topic, 0)
	return end.Offset
}

func replaced(p place) {
	topic := makeTopic(p, "transactions-fenced", 1, nil)
	first := transactional(p, "fenced")
	defer first.Close()
	need(first.BeginTransaction(), "beginning")
	need(first.ProduceSync(soon(), valued(topic, "first")...).FirstErr(), "writing")
	second := transactional(p, "fenced")
	defer second.Close()
	isFenced(end(first, kgo.TryCommit))
	need(second.BeginTransaction(), "beginning")
	need(second.ProduceSync(soon(), valued(topic, "second")...).FirstErr(), "writing")
	need(end(second, kgo.TryCommit), "committing")
	equal(valuesOf(read(p, topic, 1, onlyCommitted)), []string{"second"}, "committed records")
}

// isFenced takes both of the errors by which a broker says so: which one depends on the version of the request.
func isFenced(err error) {
	if kerr.ProducerFenced != err {
		fails(err, kerr.InvalidProducerEpoch, "a commit of who was replaced")
	}
}

// writtenOn reads numbers and writes them on, with the offsets in the same transaction. Each third one is aborted, and done again.
func writtenOn(p place) {
	const count = 200
	from, to := makeTopic(p, "offsets-in", 1, nil), makeTopic(p, "offsets-out", 1, nil)
	send(p, valued(from, numbers(0, count)...))
	settings := append(slices.Clone(classic), kgo.SeedBrokers(p.bootstrap), kgo.TransactionalID(p.name("offsets")), kgo.ConsumerGroup(p.name("offsets")),
		kgo.ConsumeTopics(from), onlyCommitted)
	session, err := kgo.NewGroupTransactSession(settings...)
	need(err, "making a session")
	defer session.Close()
	for done, round := 0, 0; done < count; round++ {
		got := session.PollRecords(soon(), 10)
		need(got.Err(), "reading")
		need(session.Begin(), "beginning")
		need(session.ProduceSync(soon(), valued(to, valuesOf(got.Records())...)...).FirstErr(), "writing on")
		// It goes back by itself to what is committed.
		isCommitted, err := session.End(soon(), kgo.TransactionEndTry(round%3 != 2))
		need(err, "ending")
		equal(isCommitted, round%3 != 2, "whether it is committed")
		if isCommitted {
			done += got.NumRecords()
		}
		// The end of a transaction reaches its partitions a moment after it was acknowledged.
		until(waitSeconds, func() bool { return max(committedAt(p, p.name("offsets"), from, 0), 0) == int64(done) }, func() string {
			return fmt.Sprintf("%d is not committed", done)
		})
	}
	equal(valuesOf(read(p, to, count, onlyCommitted)), numbers(0, count), "numbers, each once")
	send(p, valued(from, "left out"))
	need(session.PollRecords(soon(), 1).Err(), "reading")
	need(session.Begin(), "beginning")
	_, err = session.End(soon(), kgo.TryCommit)
	need(err, "ending one without records")
	until(waitSeconds, func() bool { return committedAt(p, p.name("offsets"), from, 0) == count+1 }, text("the offset of a transaction without records is not committed"))
}

func administered(p place) {
	topic, id := makeTopic(p, "transactions-admin", 1, nil), p.name("admin")
	producer := transactional(p, "admin")
	defer producer.Close()
	need(producer.BeginTransaction(), "beginning")
	need(producer.ProduceSync(soon(), valued(topic, "open")...).FirstErr(), "writing")
	listed, err := admin(p).ListTransactions(soon(), nil, []string{"Ongoing"})
	need(err, "listing transactions")
	check(listed[id].TxnID == id, "the transaction is not listed")
	described, err := admin(p).DescribeTransactions(soon(), id)
	need(err, "describing a transaction")
	check(described[id].Topics.Lookup(topic, 0), "partitions of the transaction: %v", described[id].Topics)
	var part kadm.TopicsSet
	part.Add(topic, 0)
	active, err := admin(p).DescribeProducers(soon(), part)
	need(err, "describing producers")
	state := active.SortedProducers()[0]
	equal(state.CurrentTxnStartOffset, int64(0), "where it begins")
	// By hand, as an administrator does it when the coordinator has forgotten a transaction.
	told, err := admin(p).WriteTxnMarkers(soon(), kadm.TxnMarkers{ProducerID: state.ProducerID, ProducerEpoch: state.ProducerEpoch, CoordinatorEpoch: state.CoordinatorEpoch, Topics: part})
	need(err, "ending it in its partition")
	check(len(told) == 1, "answers to the marker: %v", told)
	until(waitSeconds, func() bool { return stableEnd(p, topic) == endOf(p, topic) }, text("the partition's transaction did not end"))
	transactional(p, "admin").Close()
	isFenced(end(producer, kgo.TryCommit))
}
