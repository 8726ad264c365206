import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.AbortTransactionSpec;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ProducerState;
import org.apache.kafka.clients.admin.TransactionDescription;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ProducerFencedException;

/** Transactions: what readers see of them, who may write, and what administrators can do. */
final class Transactions {
    private static final Map<String, Object> COMMITTED = Map.of("isolation.level", "read_committed");

    private Transactions() {}

    static void register(Suite suite) {
        suite.behaviour("transactions.ends", Transactions::ends);
        suite.behaviour("transactions.fenced", Transactions::fenced);
        suite.behaviour("transactions.offsets", Transactions::offsets);
        suite.behaviour("transactions.admin", Transactions::admin);
    }

    private static KafkaProducer<byte[], byte[]> begin(Suite.Context context, String id) {
        KafkaProducer<byte[], byte[]> producer = Clients.producer(context.bootstrap, Map.of("transactional.id", context.name(id)));
        producer.initTransactions();
        return producer;
    }

    private static void ends(Suite.Context context) throws Exception {
        String topic = Clients.makeTopic(context, "transactions-ends");
        TopicPartition part = new TopicPartition(topic, 0);
        List<String> all = new ArrayList<>();
        List<String> committed = new ArrayList<>();
        try (KafkaProducer<byte[], byte[]> producer = begin(context, "ends")) {
            producer.beginTransaction();
            producer.commitTransaction();
            producer.beginTransaction();
            producer.abortTransaction();
            for (int number = 0; number < 12; number++) {
                producer.beginTransaction();
                for (int at = 0; at < 3; at++) producer.send(Clients.record(topic, null, null, number + "-" + at));
                List<String> values = IntStream.range(0, 3).mapToObj(new Values(number)::at).toList();
                all.addAll(values);
                if (number % 3 == 2) {
                    producer.flush();
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                    committed.addAll(values);
                }
            }
            Suite.equal(Clients.values(Clients.read(context, part, committed.size(), 0, COMMITTED)), committed, "committed records");
            Suite.equal(Clients.values(Clients.read(context, topic, all.size())), all, "all records");
            producer.beginTransaction();
            producer.send(Clients.record(topic, null, null, "open"));
            producer.flush();
            long last = end(context, part, Map.of()) - 1;
            Suite.until(() -> end(context, part, COMMITTED) == last, "readers of committed records do not end before the open transaction");
            producer.abortTransaction();
        }
    }

    private record Values(int number) {
        String at(int place) {
            return number + "-" + place;
        }
    }

    private static long end(Suite.Context context, TopicPartition part, Map<String, Object> settings) {
        try (KafkaConsumer<byte[], byte[]> reader = Clients.consumer(context, null, settings)) {
            return reader.endOffsets(List.of(part)).get(part);
        }
    }

    private static void fenced(Suite.Context context) throws Exception {
        String topic = Clients.makeTopic(context, "transactions-fenced");
        try (KafkaProducer<byte[], byte[]> first = begin(context, "fenced")) {
            first.beginTransaction();
            first.send(Clients.record(topic, null, null, "first"));
            first.flush();
            try (KafkaProducer<byte[], byte[]> second = begin(context, "fenced")) {
                Suite.fails(ProducerFencedException.class, "a commit of who was replaced", first::commitTransaction);
                second.beginTransaction();
                second.send(Clients.record(topic, null, null, "second"));
                second.commitTransaction();
            }
        }
        TopicPartition part = new TopicPartition(topic, 0);
        Suite.equal(Clients.values(Clients.read(context, part, 1, 0, COMMITTED)), List.of("second"), "committed records");
    }

    /** Reads numbers and writes them on, with the offsets in the same transaction. Each third one is aborted, and done again. */
    private static void offsets(Suite.Context context) throws Exception {
        int count = 200;
        String from = Clients.makeTopic(context, "offsets-in");
        String to = Clients.makeTopic(context, "offsets-out");
        Clients.send(context, Clients.numbered(from, count));
        TopicPartition part = new TopicPartition(from, 0);
        Map<String, Object> settings = new HashMap<>(COMMITTED);
        settings.put("max.poll.records", 10);
        try (KafkaProducer<byte[], byte[]> producer = begin(context, "offsets");
                KafkaConsumer<byte[], byte[]> reader = Clients.consumer(context, "offsets", settings)) {
            reader.subscribe(List.of(from));
            long done = 0;
            for (int round = 0; done < count; round++) {
                List<ConsumerRecord<byte[], byte[]>> got = new ArrayList<>();
                while (got.isEmpty()) reader.poll(Duration.ofMillis(200)).forEach(got::add);
                producer.beginTransaction();
                for (ConsumerRecord<byte[], byte[]> each : got) producer.send(Clients.record(to, null, null, Clients.text(each.value())));
                long next = got.get(got.size() - 1).offset() + 1;
                producer.sendOffsetsToTransaction(Map.of(part, new OffsetAndMetadata(next)), reader.groupMetadata());
                if (round % 3 == 2) {
                    producer.abortTransaction();
                    OffsetAndMetadata last = reader.committed(java.util.Set.of(part)).get(part);
                    Suite.equal(last == null ? 0 : last.offset(), done, "committed offset after an abort");
                    reader.seek(part, done);
                } else {
                    producer.commitTransaction();
                    done = next;
                }
            }
            Suite.equal(reader.committed(java.util.Set.of(part)).get(part).offset(), (long) count, "committed offset");
            producer.beginTransaction();
            producer.sendOffsetsToTransaction(Map.of(part, new OffsetAndMetadata(1)), reader.groupMetadata());
            producer.commitTransaction();
            Suite.equal(reader.committed(java.util.Set.of(part)).get(part).offset(), 1L, "the offset of a transaction without records");
        }
        List<ConsumerRecord<byte[], byte[]>> got = Clients.read(context, new TopicPartition(to, 0), count, 0, COMMITTED);
        Suite.equal(Clients.values(got), Clients.texts(0, count), "numbers, each once");
    }

    private static void admin(Suite.Context context) throws Exception {
        String topic = Clients.makeTopic(context, "transactions-admin");
        TopicPartition part = new TopicPartition(topic, 0);
        Admin admin = Clients.admin(context);
        try (KafkaProducer<byte[], byte[]> producer = begin(context, "admin")) {
            producer.beginTransaction();
            producer.send(Clients.record(topic, null, null, "open"));
            producer.flush();
            String id = context.name("admin");
            Suite.check(Clients.get(admin.listTransactions().all()).stream().anyMatch(
                each -> each.transactionalId().equals(id) && each.state() == TransactionState.ONGOING), "the transaction is not listed");
            TransactionDescription described = Clients.get(admin.describeTransactions(List.of(id)).description(id));
            Suite.equal(described.topicPartitions(), java.util.Set.of(part), "partitions of the transaction");
            ProducerState state = Clients.get(admin.describeProducers(List.of(part)).partitionResult(part)).activeProducers().get(0);
            Suite.equal(state.currentTransactionStartOffset().getAsLong(), 0L, "where it begins");
            Clients.get(admin.abortTransaction(new AbortTransactionSpec(part, state.producerId(), (short) state.producerEpoch(), 0)).all());
            Suite.until(() -> end(context, part, COMMITTED) == end(context, part, Map.of()), "the partition's transaction did not end");
            Clients.get(admin.fenceProducers(List.of(id)).all());
            Suite.fails(ProducerFencedException.class, "a commit of who was fenced", producer::commitTransaction);
        }
    }
}
