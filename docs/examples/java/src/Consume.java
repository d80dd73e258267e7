import duramen.v1.Consumer.ConsumeRequest;
import duramen.v1.Consumer.ConsumeStart;
import duramen.v1.ConsumerServiceGrpc;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.Status.Code;
import io.grpc.StatusException;

public class Consume {

  public static void main(String[] args) throws Exception {
    var credentials = InsecureChannelCredentials.create();
    var channel = Grpc.newChannelBuilder(args[0], credentials).build();
    var client = ConsumerServiceGrpc.newBlockingV2Stub(channel);
    var start = ConsumeStart.newBuilder().addTopics(args[1]).setGroup(args[2]);
    while (true) {
      try {
        var stream = client.consume();
        stream.write(ConsumeRequest.newBuilder().setStart(start).build());
        for (var response = stream.read(); response != null; response = stream.read()) {
          for (var record : response.getRecordsList()) {
            System.out.println(record.getKey().toStringUtf8() + " " + record.getValue().toStringUtf8());
          }
          stream.write(ConsumeRequest.newBuilder().setCommit(response.getId()).build());
        }
      } catch (StatusException error) {
        var code = error.getStatus().getCode();
        var closed = error.getCause() instanceof java.nio.channels.ClosedChannelException;
        if (!closed && code != Code.UNAVAILABLE && code != Code.DEADLINE_EXCEEDED) throw error;
        System.err.println(error.getMessage());
        Thread.sleep(1000);
      }
    }
  }
}
