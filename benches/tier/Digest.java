import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.zip.CRC32;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Prints the number and the checksum of a partition's committed records. Arguments: servers, topic. */
class Digest {
  public static void main(String[] arguments) {
    Map<String, Object> settings =
        Map.of("bootstrap.servers", arguments[0], "isolation.level", "read_committed", "max.partition.fetch.bytes", 8 << 20);
    var partition = new TopicPartition(arguments[1], 0);
    var checksum = new CRC32();
    long count = 0;
    try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
      consumer.assign(List.of(partition));
      consumer.seekToBeginning(List.of(partition));
      long end = consumer.endOffsets(List.of(partition)).get(partition);
      while (consumer.position(partition) < end) {
        for (var record : consumer.poll(Duration.ofSeconds(1))) {
          checksum.update(ByteBuffer.allocate(8).putLong(record.offset()).array());
          checksum.update(record.value());
          count++;
        }
      }
    }
    System.out.println(count + " " + checksum.getValue());
  }
}
