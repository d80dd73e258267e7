import duramen.v1.Admin.DescribeTopicRequest;
import duramen.v1.AdminServiceGrpc;
import duramen.v1.Log.FetchPosition;
import duramen.v1.Log.FetchRequest;
import duramen.v1.LogServiceGrpc;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.Status.Code;
import io.grpc.StatusException;
import java.util.concurrent.Callable;

public class Replay {

  public static void main(String[] args) throws Exception {
    var credentials = InsecureChannelCredentials.create();
    var channel = Grpc.newChannelBuilder(args[0], credentials).build();
    var admin = AdminServiceGrpc.newBlockingV2Stub(channel);
    var client = LogServiceGrpc.newBlockingV2Stub(channel);
    var topic = retry(() -> admin.describeTopic(DescribeTopicRequest.newBuilder().setName(args[1]).build())).getTopic();
    var request = FetchRequest.newBuilder().setTopic(args[1]).setMaxBytes(65_536);
    var ends = new long[topic.getPartitionsCount()];
    for (int partition = 0; partition < ends.length; partition++) {
      request.setPartition(partition).setPosition(FetchPosition.newBuilder().setLast(0));
      ends[partition] = retry(() -> client.fetch(request.build())).getHighWatermark();
    }
    for (int partition = 0; partition < ends.length; partition++) {
      request.setPartition(partition).setPosition(FetchPosition.newBuilder().setFirst(true));
      for (long next = 0; next < ends[partition]; ) {
        var response = retry(() -> client.fetch(request.build()));
        for (var record : response.getRecords().getRecordsList()) {
          if (record.getOffset() >= ends[partition]) break;
          System.out.println(record.getKey().toStringUtf8() + " " + record.getValue().toStringUtf8());
        }
        next = response.getNextOffset();
        request.setPosition(FetchPosition.newBuilder().setOffset(next));
      }
    }
    channel.shutdown();
  }

  static <T> T retry(Callable<T> call) throws Exception {
    while (true) {
      try {
        return call.call();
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
