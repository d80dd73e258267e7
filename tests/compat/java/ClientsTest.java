import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Checks that the Java client works: mvn test. */
final class ClientsTest {
    private static DuramenCluster cluster;
    private static String servers;

    @BeforeAll
    static void start() throws Exception {
        cluster = new DuramenCluster(3);
        servers = cluster.bootstrapServers();
    }

    @AfterAll
    static void stop() {
        cluster.close();
    }

    @Test
    @Timeout(300)
    void producesConsumesAndAdministrates() throws Exception {
        String topic = "elms";
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", servers))) {
            admin.createTopics(List.of(new NewTopic(topic, 4, (short) -1))).all().get();
            produce(topic);
            for (String protocol : List.of("classic", "consumer")) {
                consume(topic, protocol);
            }
            administrate(admin, topic);
        }
    }

    /** Idempotence is on by default. */
    private static void produce(String topic) throws Exception {
        for (String codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
            Properties settings = new Properties();
            settings.put("bootstrap.servers", servers);
            settings.put("compression.type", codec);
            settings.put("linger.ms", "5");
            try (var producer =
                    new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
                for (int number = 0; number < 1_000; number++) {
                    String key = codec + number;
                    producer.send(new ProducerRecord<>(topic, key, "value of " + key));
                }
                producer.flush();
            }
        }
    }

    /** Two members share the partitions; then one leaves. */
    private static void consume(String topic, String protocol) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", servers);
        settings.put("group.id", topic + "-" + protocol);
        settings.put("group.protocol", protocol);
        settings.put("auto.offset.reset", "earliest");
        List<KafkaConsumer<String, String>> consumers = new ArrayList<>();
        Set<String> seen = new HashSet<>();
        for (int member = 0; member < 2; member++) {
            var consumer =
                    new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
            consumer.subscribe(List.of(topic));
            consumers.add(consumer);
        }
        long deadline = System.nanoTime() + 60_000_000_000L;
        while (seen.size() < 5_000 || consumers.stream().anyMatch(it -> it.assignment().size() != 2)) {
            check(System.nanoTime() < deadline, protocol + ": " + seen.size() + " records");
            for (var consumer : consumers) {
                poll(consumer, seen);
            }
        }
        consumers.remove(1).close();
        while (consumers.get(0).assignment().size() != 4) {
            check(System.nanoTime() < deadline, protocol + ": the partitions are not taken over");
            poll(consumers.get(0), seen);
        }
        consumers.get(0).commitSync();
        consumers.remove(0).close();
    }

    private static void poll(KafkaConsumer<String, String> consumer, Collection<String> seen) {
        for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(100))) {
            check(record.value().equals("value of " + record.key()), record.value());
            seen.add(record.key());
        }
    }

    private static void administrate(Admin admin, String topic) throws Exception {
        var described = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
        check(described.partitions().size() == 4, described.toString());
        admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(5))).all().get();
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        var config = admin.describeConfigs(List.of(resource)).all().get().get(resource);
        check(config.get("cleanup.policy").value().equals("delete"), config.toString());
        var partition = new TopicPartition(topic, 0);
        var latest = admin.listOffsets(Map.of(partition, OffsetSpec.latest())).all().get();
        long end = latest.get(partition).offset();
        var delete = Map.of(partition, RecordsToDelete.beforeOffset(end));
        long left = admin.deleteRecords(delete).lowWatermarks().get(partition).get().lowWatermark();
        check(left == end, left + " instead of " + end);
        var groups = List.of(topic + "-classic", topic + "-consumer");
        var offsets = admin.listConsumerGroupOffsets(groups.get(0));
        check(offsets.partitionsToOffsetAndMetadata().get().size() == 4, "four offsets");
        check(admin.describeConsumerGroups(groups).all().get().size() == 2, "two groups");
        admin.deleteConsumerGroups(groups).all().get();
        check(admin.describeCluster().nodes().get().size() > 0, "the cluster has nodes");
        admin.describeLogDirs(List.of(1)).allDescriptions().get();
        admin.electLeaders(ElectionType.PREFERRED, null).all().get();
        var nodes = described.partitions().get(0).replicas().stream().map(Node::id).toList();
        var same = Optional.of(new NewPartitionReassignment(nodes));
        admin.alterPartitionReassignments(Map.of(partition, same)).all().get();
        check(admin.listPartitionReassignments().reassignments().get().isEmpty(), "nothing moves");
        admin.deleteTopics(List.of(topic)).all().get();
    }

    private static void check(boolean holds, String reason) {
        if (!holds) {
            throw new AssertionError(reason);
        }
    }
}
