import duramen.v1.QueueOuterClass.Message;
import duramen.v1.QueueOuterClass.Outcome;
import duramen.v1.QueueOuterClass.ReceiveRequest;
import duramen.v1.QueueOuterClass.SettleRequest;
import duramen.v1.QueueOuterClass.SettleResult;
import duramen.v1.QueueServiceGrpc;
import duramen.v1.QueueServiceGrpc.QueueServiceBlockingV2Stub;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.Status.Code;
import io.grpc.StatusException;
import java.util.List;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

public class Worker {

  public static void main(String[] args) throws Exception {
    var credentials = InsecureChannelCredentials.create();
    var channel = Grpc.newChannelBuilder(args[0], credentials).build();
    var client = QueueServiceGrpc.newBlockingV2Stub(channel);
    while (true) {
      try {
        work(client, args[1]);
      } catch (StatusException error) {
        var code = error.getStatus().getCode();
        var closed = error.getCause() instanceof java.nio.channels.ClosedChannelException;
        if (!closed && code != Code.UNAVAILABLE && code != Code.DEADLINE_EXCEEDED) throw error;
        System.err.println(error.getMessage());
        Thread.sleep(1000);
      }
    }
  }

  static void work(QueueServiceBlockingV2Stub client, String queue) throws StatusException {
    var receive = ReceiveRequest.newBuilder().setQueue(queue).setMaxMessages(100).setMaxWaitMs(10_000);
    var response = client.receive(receive.build());
    var messages = response.getMessagesList();
    if (messages.isEmpty()) return;
    Runnable renew = () -> {
      try {
        client.settle(settlements(queue, messages, Outcome.OUTCOME_EXTEND));
      } catch (StatusException error) {
        System.err.println(error.getMessage());
      }
    };
    var timer = Executors.newSingleThreadScheduledExecutor();
    timer.scheduleAtFixedRate(renew, response.getLeaseMs() / 3, response.getLeaseMs() / 3, TimeUnit.MILLISECONDS);
    try {
      for (var message : messages) {
        var record = message.getRecord(); // Your handler goes here.
        System.out.println(record.getKey().toStringUtf8() + " " + record.getValue().toStringUtf8());
      }
      var results = client.settle(settlements(queue, messages, Outcome.OUTCOME_DONE)).getResultsList();
      for (int i = 0; i < results.size(); i++) {
        if (results.get(i) == SettleResult.SETTLE_RESULT_ACCEPTED) continue;
        System.err.println("offset " + messages.get(i).getRecord().getOffset() + ": " + results.get(i));
      }
    } finally {
      timer.shutdown();
    }
  }

  static SettleRequest settlements(String queue, List<Message> messages, Outcome outcome) {
    var request = SettleRequest.newBuilder().setQueue(queue);
    for (var message : messages) request.addSettlementsBuilder().setReceipt(message.getReceipt()).setOutcome(outcome);
    return request.build();
  }
}
