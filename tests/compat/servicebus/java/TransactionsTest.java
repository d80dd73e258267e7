import static org.junit.jupiter.api.Assertions.*;

import com.azure.messaging.servicebus.*;
import com.azure.messaging.servicebus.administration.models.*;
import com.azure.messaging.servicebus.models.*;
import java.time.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.IntStream;
import org.junit.jupiter.api.*;

/** Transactions, also while nodes are killed. */
class TransactionsTest extends Fixture {

  private static final int KILLS = 10;
  private static final int COMMITS_PER_KILL = 10;

  @Test
  void sendOnly() {
    var sender = sender();
    var transaction = sender.createTransaction();
    for (var body : List.of("a", "b")) sender.sendMessage(new ServiceBusMessage(body), transaction);
    assertEquals(List.of(), peek(receiver()));
    sender.commitTransaction(transaction);
    assertEquals(List.of("a", "b"), peek(receiver()));
  }

  @Test
  void rollback() {
    send("a");
    var receiver = receiver();
    receiver.rollbackTransaction(prepare(receiver, sender(), expect(receiver, "a")));
    assertEquals(List.of("a"), peek(receiver));
    assertEquals(0, receiver.peekMessage(0).getApplicationProperties().size());
  }

  @Test
  @Timeout(value = 240, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
  void completeAndSendAcrossKills() throws Exception {
    admin.createQueue(name, new CreateQueueOptions().setLockDuration(Duration.ofSeconds(5)).setMaxDeliveryCount(1000));
    admin.createQueue("outputs");
    var inputs = IntStream.range(0, 2 * KILLS * COMMITS_PER_KILL)
      .mapToObj("%03d"::formatted)
      .toList();
    send(inputs.toArray(String[]::new));
    disconnect();
    int attempts = 0,
      commits = 0,
      kills = 0;
    List<String> outputs = null;
    while (outputs == null && !Thread.currentThread().isInterrupted()) {
      client = cluster.client(1 + (attempts++ % 3)).enableCrossEntityTransactions();
      try (var receiver = from(name).buildClient(); var sender = client.sender().queueName("outputs").buildClient()) {
        while (receiver.peekMessage(0) != null) {
          for (var input : receiver.receiveMessages(1, Duration.ofSeconds(1)).stream().toList()) {
            var transaction = prepare(receiver, sender, input);
            var commit = CompletableFuture.runAsync(() -> receiver.commitTransaction(transaction));
            if (kills < KILLS && commits >= COMMITS_PER_KILL) {
              cluster.kill(3 - (kills++ % 3));
              commits = 0;
            }
            commit.get(5, TimeUnit.SECONDS);
            commits++;
          }
        }
        outputs = peek(own(from("outputs").buildClient()));
      } catch (RuntimeException | ExecutionException | TimeoutException error) {
        // The commit may have been applied. Otherwise its input comes again.
        assertTrue(kills > 0, error::toString);
        System.err.println("after " + kills + " kills: " + error);
      }
    }
    assertEquals(KILLS, kills);
    assertEquals(inputs, outputs.stream().sorted().toList());
  }

  private static ServiceBusTransactionContext prepare(
    ServiceBusReceiverClient receiver,
    ServiceBusSenderClient sender,
    ServiceBusReceivedMessage input
  ) {
    var output = new ServiceBusMessage(input.getBody());
    output.getApplicationProperties().put("output", true);
    var transaction = receiver.createTransaction();
    receiver.complete(input, new CompleteOptions().setTransactionContext(transaction));
    sender.sendMessage(output, transaction);
    return transaction;
  }
}
