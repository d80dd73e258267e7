import duramen.v1.Log.FetchPosition;
import duramen.v1.Log.FetchRequest;
import duramen.v1.LogServiceGrpc;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.Status.Code;
import io.grpc.StatusException;

public class Replay {

  public static void main(String[] args) throws Exception {
    var credentials = InsecureChannelCredentials.create();
    var channel = Grpc.newChannelBuilder(args[0], credentials).build();
    var client = LogServiceGrpc.newBlockingV2Stub(channel);
    var request = FetchRequest.newBuilder().setTopic(args[1]).setPartition(0).setMaxBytes(65_536).setMaxWaitMs(10_000);
    long to = Long.parseLong(args[3]);
    for (long next = Long.parseLong(args[2]); next < to; ) {
      try {
        var response = client.fetch(request.setPosition(FetchPosition.newBuilder().setOffset(next)).build());
        for (var record : response.getRecords().getRecordsList()) {
          if (record.getOffset() >= to) break;
          System.out.println(record.getKey().toStringUtf8() + " " + record.getValue().toStringUtf8());
        }
        next = response.getNextOffset();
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
