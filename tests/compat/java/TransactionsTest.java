import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Set;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Checks that the Java client's transactions work: mvn test. */
final class TransactionsTest {
    private static final TopicPartition IN = new TopicPartition("in", 0);
    private static final TopicPartition OUT = new TopicPartition("out", 0);
    private static final String ID = "copier";

    @Test
    @Timeout(180)
    void commitsAbortsAndFences() throws Exception {
        try (var cluster = new DuramenCluster(3);
                var admin = Admin.create(Map.of("bootstrap.servers", cluster.bootstrapServers()))) {
            var topics = List.of(new NewTopic("in", 1, (short) -1), new NewTopic("out", 1, (short) -1));
            admin.createTopics(topics).all().get();
            String servers = cluster.bootstrapServers();
            try (var old = producer(servers)) {
                write(old, "a");
                old.commitTransaction();
                write(old, "aborted");
                old.abortTransaction();
                write(old, "b");
                old.commitTransaction();
                write(old, "fenced");
                checkOpenTransaction(admin);
                try (var next = producer(servers)) {
                    assertThrows(ProducerFencedException.class, old::commitTransaction);
                    copy(servers, next);
                }
            }
            assertEquals(8, admin.listConsumerGroupOffsets(ID).partitionsToOffsetAndMetadata().get().get(IN).offset());
            try (var consumer = consumer(servers)) {
                consumer.assign(List.of(OUT));
                assertEquals(List.of("a", "b"), readAll(consumer, OUT));
            }
        }
    }

    private static void checkOpenTransaction(Admin admin) throws Exception {
        var listed = admin.listTransactions().all().get().iterator().next();
        assertEquals(List.of(ID, TransactionState.ONGOING), List.of(listed.transactionalId(), listed.state()));
        var described = admin.describeTransactions(List.of(ID)).description(ID).get();
        assertEquals(Set.of(IN), described.topicPartitions());
        assertTrue(described.producerEpoch() >= 3, "each transaction has its own epoch");
        var producers = admin.describeProducers(List.of(IN)).partitionResult(IN).get().activeProducers();
        assertEquals(OptionalLong.of(6), producers.get(0).currentTransactionStartOffset());
    }

    /** Copies the input as a member of a group. The first attempt is aborted. */
    private static void copy(String servers, KafkaProducer<String, String> producer) {
        try (var consumer = consumer(servers)) {
            consumer.subscribe(List.of(IN.topic()));
            List<String> values = readAll(consumer, IN);
            var offsets = Map.of(IN, new OffsetAndMetadata(consumer.position(IN)));
            for (Runnable end : List.<Runnable>of(producer::abortTransaction, producer::commitTransaction)) {
                producer.beginTransaction();
                values.forEach(value -> producer.send(new ProducerRecord<>(OUT.topic(), value)));
                producer.flush();
                producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
                end.run();
            }
        }
    }

    private static List<String> readAll(KafkaConsumer<String, String> consumer, TopicPartition partition) {
        long end = consumer.endOffsets(List.of(partition)).get(partition);
        List<String> values = new ArrayList<>();
        while (consumer.assignment().isEmpty() || consumer.position(partition) < end) {
            consumer.poll(Duration.ofMillis(200)).forEach(record -> values.add(record.value()));
        }
        return values;
    }

    private static void write(KafkaProducer<String, String> producer, String value) throws Exception {
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(IN.topic(), value)).get();
    }

    private static KafkaProducer<String, String> producer(String servers) {
        var text = new StringSerializer();
        var producer = new KafkaProducer<>(Map.<String, Object>of("bootstrap.servers", servers, "transactional.id", ID), text, text);
        producer.initTransactions();
        return producer;
    }

    private static KafkaConsumer<String, String> consumer(String servers) {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", servers,
                "group.id", ID,
                "enable.auto.commit", false,
                "auto.offset.reset", "earliest",
                "isolation.level", "read_committed");
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }
}
