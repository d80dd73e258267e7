import io.confluent.kafka.schemaregistry.avro.AvroSchema;
import io.confluent.kafka.schemaregistry.client.CachedSchemaRegistryClient;
import io.confluent.kafka.schemaregistry.client.rest.entities.SchemaReference;
import io.confluent.kafka.schemaregistry.client.rest.exceptions.RestClientException;
import io.confluent.kafka.serializers.KafkaAvroDeserializer;
import io.confluent.kafka.serializers.KafkaAvroSerializer;
import java.util.List;
import java.util.Map;
import org.apache.avro.generic.GenericRecord;
import org.apache.avro.generic.GenericRecordBuilder;

/** Writes and reads a record with three versions of a schema. Prints its place, or the error. */
class AvroQuakes {
  static final String PLACE = "{'type': 'record', 'name': 'Place', 'fields': [{'name': 'name', 'type': 'string'}]}".replace('\'', '"');
  static final String QUAKE = """
      {"type": "record", "name": "Quake", "fields": [{"name": "place", "type": "Place"}, {"name": "depth", "type": "%s", "default": 0}]}""";

  public static void main(String[] arguments) throws Exception {
    String url = arguments[0], topic = arguments[1];
    var registry = new CachedSchemaRegistryClient(url, 10);
    registry.register(topic + "-place", new AvroSchema(PLACE));
    var references = List.of(new SchemaReference("Place", topic + "-place", 1));
    for (String depth : List.of("int", "long", "int")) {
      var schema = new AvroSchema(QUAKE.formatted(depth), references, Map.of("Place", PLACE), null);
      // The serializer cannot register references. It registers the later versions without them.
      boolean isFirst = !registry.getAllSubjects().contains(topic + "-value");
      if (isFirst) registry.register(topic + "-value", schema);
      var settings = Map.of("schema.registry.url", url, "auto.register.schemas", !isFirst, "use.latest.version", isFirst);
      var place = new GenericRecordBuilder(new AvroSchema(PLACE).rawSchema()).set("name", "Lima").build();
      try (var serializer = new KafkaAvroSerializer(null, settings); var deserializer = new KafkaAvroDeserializer(null, settings)) {
        byte[] bytes = serializer.serialize(topic, new GenericRecordBuilder(schema.rawSchema()).set("place", place).build());
        var read = (GenericRecord) deserializer.deserialize(topic, bytes);
        System.out.println(((GenericRecord) read.get("place")).get("name"));
      } catch (RuntimeException error) {
        if (!(error.getCause() instanceof RestClientException refusal)) throw error;
        System.out.println(refusal.getStatus());
      }
    }
  }
}
