import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Checks that the Java client's share groups work: mvn test. */
final class ShareTest {
    private static final String TOPIC = "elms";
    private static final String GROUP = "workers";

    @Test
    @Timeout(120)
    void acceptsReleasesRejectsAndRenews() throws Exception {
        try (var cluster = new DuramenCluster(3);
                var admin = Admin.create(Map.of("bootstrap.servers", cluster.bootstrapServers()))) {
            admin.createTopics(List.of(new NewTopic(TOPIC, 1, (short) -1))).all().get();
            var group = new ConfigResource(ConfigResource.Type.GROUP, GROUP);
            var earliest = new ConfigEntry("share.auto.offset.reset", "earliest");
            var change = new AlterConfigOp(earliest, AlterConfigOp.OpType.SET);
            admin.incrementalAlterConfigs(Map.of(group, List.of(change))).all().get();
            produce(cluster.bootstrapServers());
            consume(cluster.bootstrapServers(), admin);
            produce(cluster.bootstrapServers());
            var offsets = admin.listShareGroupOffsets(Map.of(GROUP, new ListShareGroupOffsetsSpec()));
            var partition = offsets.all().get().get(GROUP).get(new TopicPartition(TOPIC, 0));
            assertEquals(4, partition.startOffset());
            assertEquals(Optional.of(4L), partition.lag());
        }
    }

    /** The value of each record is the first answer that it gets. */
    private static void produce(String servers) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", servers);
        var text = new StringSerializer();
        try (var producer = new KafkaProducer<>(settings, text, text)) {
            for (String answer : List.of("ACCEPT", "RELEASE", "REJECT", "RENEW")) {
                producer.send(new ProducerRecord<>(TOPIC, answer)).get();
            }
        }
    }

    private static void consume(String servers, Admin admin) throws Exception {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", servers,
                "group.id", GROUP,
                "share.acknowledgement.mode", "explicit",
                "share.acquire.mode", "record_limit",
                "max.poll.records", 2);
        var text = new StringDeserializer();
        try (var consumer = new KafkaShareConsumer<>(settings, text, text)) {
            consumer.subscribe(List.of(TOPIC));
            List<String> seen = new ArrayList<>();
            while (seen.size() < 6) {
                for (var record : consumer.poll(Duration.ofMillis(500))) {
                    String answer = seen.contains(record.value() + " 1") ? "ACCEPT" : record.value();
                    consumer.acknowledge(record, AcknowledgeType.valueOf(answer));
                    seen.add(record.value() + " " + record.deliveryCount().orElseThrow());
                }
                consumer.commitSync().values().forEach(error -> assertEquals(Optional.empty(), error));
            }
            // The client returns a renewed record again.
            assertEquals(
                    List.of("ACCEPT 1", "REJECT 1", "RELEASE 1", "RELEASE 2", "RENEW 1", "RENEW 1"),
                    seen.stream().sorted().toList());
            assertEquals(Optional.of(30_000), consumer.acquisitionLockTimeoutMs());
            var described = admin.describeShareGroups(List.of(GROUP)).all().get().get(GROUP);
            assertEquals(1, described.members().size());
        }
    }
}
