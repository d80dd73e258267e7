import duramen.v1.QueueOuterClass.Outcome;
import duramen.v1.QueueOuterClass.ReceiveRequest;
import duramen.v1.QueueOuterClass.SettleRequest;
import duramen.v1.QueueServiceGrpc;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.Status.Code;
import io.grpc.StatusException;

public class Worker {

  public static void main(String[] args) throws Exception {
    var credentials = InsecureChannelCredentials.create();
    var channel = Grpc.newChannelBuilder(args[0], credentials).build();
    var client = QueueServiceGrpc.newBlockingV2Stub(channel);
    var receive = ReceiveRequest.newBuilder().setQueue(args[1]).setMaxMessages(100).setMaxWaitMs(10_000).build();
    while (true) {
      try {
        var settle = SettleRequest.newBuilder().setQueue(args[1]);
        for (var message : client.receive(receive).getMessagesList()) {
          var record = message.getRecord();
          System.out.println(record.getKey().toStringUtf8() + " " + record.getValue().toStringUtf8());
          settle.addSettlementsBuilder().setReceipt(message.getReceipt()).setOutcome(Outcome.OUTCOME_DONE);
        }
        if (settle.getSettlementsCount() > 0) client.settle(settle.build());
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
