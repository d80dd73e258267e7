import com.google.protobuf.ByteString;
import duramen.v1.Log.PublishRequest;
import duramen.v1.LogServiceGrpc;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.Status.Code;
import io.grpc.StatusException;

public class Produce {

  public static void main(String[] args) throws Exception {
    var credentials = InsecureChannelCredentials.create();
    var channel = Grpc.newChannelBuilder(args[0], credentials).build();
    var client = LogServiceGrpc.newBlockingV2Stub(channel);
    for (int next = 0; next < 50_000; ) {
      var request = PublishRequest.newBuilder().setTopic(args[1]);
      for (int n = next; n < next + 500; n++) {
        var key = ByteString.copyFromUtf8("customer-" + (n % 1000));
        request
          .addRecordsBuilder()
          .setKey(key)
          .setValue(ByteString.copyFromUtf8("order-" + n));
      }
      try {
        for (var stored : client.publish(request.build()).getRecordsList()) {
          System.out.println("partition " + stored.getPartition() + " offset " + stored.getOffset());
        }
        next += request.getRecordsCount();
      } catch (StatusException error) {
        var code = error.getStatus().getCode();
        var closed = error.getCause() instanceof java.nio.channels.ClosedChannelException;
        if (!closed && code != Code.UNAVAILABLE && code != Code.DEADLINE_EXCEEDED) throw error;
        System.err.println(error.getMessage());
        Thread.sleep(1000);
      }
    }
    channel.shutdown();
  }
}
