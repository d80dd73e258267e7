import com.google.protobuf.Message;
import com.google.protobuf.TextFormat;
import io.confluent.kafka.schemaregistry.client.rest.entities.SchemaReference;
import io.confluent.kafka.schemaregistry.client.rest.exceptions.RestClientException;
import io.confluent.kafka.schemaregistry.protobuf.ProtobufSchema;
import io.confluent.kafka.serializers.protobuf.KafkaProtobufDeserializer;
import io.confluent.kafka.serializers.protobuf.KafkaProtobufSerializer;
import java.util.List;
import java.util.Map;

/** Writes and reads a record with three versions of a schema. Prints its place, or the error. */
class ProtobufQuakes {
  static final String PLACE = "syntax = 'proto3'; package geo; message Place { string name = 1; }";
  static final String QUAKE = """
      syntax = "proto3"; package geo; import "place.proto";
      message Quake { Place place = 1; %s depth = 2; map<string, int32> counts = 3; }""";

  public static void main(String[] arguments) throws Exception {
    var settings = Map.of("schema.registry.url", arguments[0]);
    var references = List.of(new SchemaReference("place.proto", "place.proto", 1));
    for (String depth : List.of("int32", "int64", "string")) {
      var quake = new ProtobufSchema(QUAKE.formatted(depth), references, Map.of("place.proto", PLACE), null, null).newMessageBuilder();
      TextFormat.merge("place { name: 'Lima' }", quake);
      try (var serializer = new KafkaProtobufSerializer<>(null, settings); var deserializer = new KafkaProtobufDeserializer<>(null, settings)) {
        Message read = deserializer.deserialize(arguments[1], serializer.serialize(arguments[1], quake.build()));
        System.out.println(first((Message) first(read)));
      } catch (RuntimeException error) {
        if (!(error.getCause() instanceof RestClientException refusal)) throw error;
        System.out.println(refusal.getStatus());
      }
    }
  }

  static Object first(Message message) {
    return message.getField(message.getDescriptorForType().findFieldByNumber(1));
  }
}
