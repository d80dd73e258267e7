import static org.junit.jupiter.api.Assertions.*;

import com.azure.core.amqp.exception.*;
import com.azure.core.exception.ResourceExistsException;
import com.azure.messaging.servicebus.*;
import com.azure.messaging.servicebus.administration.models.*;
import com.azure.messaging.servicebus.models.*;
import java.time.*;
import java.util.*;
import java.util.concurrent.CompletableFuture;
import org.apache.qpid.protonj2.client.Client;
import org.apache.qpid.protonj2.client.Message;
import org.junit.jupiter.api.*;

/** The documented scenarios of the client. */
class ScenariosTest extends Fixture {

  @Test
  void largeMessageWithProperties() {
    var body = "x".repeat(200_000);
    var sent = new ServiceBusMessage(body).setMessageId("id");
    sent.getApplicationProperties().putAll(Map.of("int", 1, "long", 2L, "flag", true, "uuid", new UUID(1, 2)));
    sender().sendMessage(sent);
    var receiver = receiver();
    var got = expect(receiver, body);
    assertEquals("id", got.getMessageId());
    assertEquals(sent.getApplicationProperties(), got.getApplicationProperties());
    assertTrue(got.getLockedUntil().isAfter(got.getEnqueuedTime()));
    receiver.complete(got);
    assertEquals(List.of(), peek(receiver));
  }

  @Test
  void batchPeekAndDelete() {
    send("a", "b");
    var receiver = own(from(name).receiveMode(ServiceBusReceiveMode.RECEIVE_AND_DELETE).buildClient());
    assertEquals(List.of("a", "b"), peek(receiver));
    expect(receiver, "a");
    expect(receiver, "b");
    assertEquals(List.of(), peek(receiver));
    assertEquals(0, receiver.receiveMessages(1, Duration.ofMillis(200)).stream().count());
  }

  @Test
  void processor() throws Exception {
    var got = new CompletableFuture<String>();
    own(
      client
        .processor()
        .queueName(name)
        .disableAutoComplete()
        .processMessage(it -> {
          it.complete();
          got.complete(it.getMessage().getBody().toString());
        })
        .processError(it -> got.completeExceptionally(it.getException()))
        .buildProcessorClient()
    ).start();
    send("a");
    assertEquals("a", got.get());
  }

  @Test
  void abandonAndRenew() {
    send("a");
    var receiver = receiver();
    var first = expect(receiver, "a");
    receiver.abandon(first, new AbandonOptions().setPropertiesToModify(Map.of("tries", 1)));
    var second = expect(receiver, "a");
    assertEquals(first.getDeliveryCount() + 1, second.getDeliveryCount());
    assertEquals(1, second.getApplicationProperties().get("tries"));
    assertFalse(second.getLockedUntil().isAfter(receiver.renewMessageLock(second)));
  }

  @Test
  void lostLock() {
    admin.createQueue(name, new CreateQueueOptions().setLockDuration(Duration.ofSeconds(5)));
    send("a");
    var receiver = receiver();
    var first = expect(receiver, "a");
    expect(receiver(), "a");
    assertEquals(
      ServiceBusFailureReason.MESSAGE_LOCK_LOST,
      assertThrows(ServiceBusException.class, () -> receiver.complete(first)).getReason()
    );
  }

  @Test
  void deadLetter() {
    send("a");
    var receiver = receiver();
    receiver.deadLetter(expect(receiver, "a"), new DeadLetterOptions().setDeadLetterReason("bad"));
    assertEquals("bad", expect(deadLetters(), "a").getDeadLetterReason());
  }

  @Test
  void deferral() {
    send("a");
    var receiver = receiver();
    var got = expect(receiver, "a");
    receiver.defer(got);
    assertEquals(ServiceBusMessageState.DEFERRED, receiver.peekMessage().getState());
    receiver.complete(receiver.receiveDeferredMessage(got.getSequenceNumber()));
    assertEquals(List.of(), peek(receiver));
  }

  @Test
  void scheduleAndCancel() {
    var sender = sender();
    sender.cancelScheduledMessage(
      sender.scheduleMessage(new ServiceBusMessage("never"), OffsetDateTime.now().plusHours(1))
    );
    sender.scheduleMessage(new ServiceBusMessage("soon"), OffsetDateTime.now().plusSeconds(1));
    assertEquals(List.of("soon"), peek(receiver()));
    expect(receiver(), "soon");
  }

  @Test
  void timeToLive() {
    admin.createQueue(name, new CreateQueueOptions().setDeadLetteringOnMessageExpiration(true));
    sender().sendMessage(new ServiceBusMessage("a").setTimeToLive(Duration.ofMillis(1)));
    var receiver = receiver();
    while (!peek(receiver).isEmpty()) Thread.yield();
    assertEquals("TTLExpiredException", expect(deadLetters(), "a").getDeadLetterReason());
  }

  @Test
  void duplicates() {
    admin.createQueue(name, new CreateQueueOptions().setDuplicateDetectionRequired(true));
    var sender = sender();
    for (var id : List.of("a", "a", "b")) sender.sendMessage(new ServiceBusMessage(id).setMessageId(id));
    assertEquals(List.of("a", "b"), peek(receiver()));
  }

  @Test
  void rules() {
    admin.createTopic(name);
    admin.createSubscription(name, "s");
    admin.createRule(name, "red", "s", new CreateRuleOptions(new CorrelationRuleFilter().setLabel("red")));
    var rules = own(client.ruleManager().topicName(name).subscriptionName("s").buildClient());
    rules.deleteRule("$Default");
    rules.createRule(
      "blue",
      new CreateRuleOptions(new SqlRuleFilter("sys.Label LIKE 'b%'")).setAction(new SqlRuleAction("SET seen = 'yes'"))
    );
    assertEquals(List.of("blue", "red"), rules.listRules().stream().map(RuleProperties::getName).sorted().toList());
    var sender = own(client.sender().topicName(name).buildClient());
    for (var color : List.of("green", "red", "blue"))
      sender.sendMessage(new ServiceBusMessage(color).setSubject(color));
    var receiver = own(client.receiver().topicName(name).subscriptionName("s").buildClient());
    expect(receiver, "red");
    assertEquals("yes", expect(receiver, "blue").getApplicationProperties().get("seen"));
  }

  @Test
  void forwarding() {
    admin.createQueue("target");
    admin.createQueue(name, new CreateQueueOptions().setForwardTo("target"));
    send("a");
    expect(own(from("target").buildClient()), "a");
  }

  @Test
  void sessions() {
    admin.createQueue(name, new CreateQueueOptions().setSessionRequired(true));
    sender().sendMessage(new ServiceBusMessage("a").setSessionId("s"));
    var rival = own(cluster.client(2).sessionReceiver().queueName(name).buildClient());
    try (var session = own(client.sessionReceiver().queueName(name).buildClient()).acceptNextSession()) {
      assertEquals("s", session.getSessionId());
      session.complete(expect(session, "a"));
      session.setSessionState(new byte[] { 7 });
      assertNotNull(session.renewSessionLock());
      Throwable error = assertThrows(RuntimeException.class, () -> rival.acceptSession("s"));
      while (error.getCause() != null) error = error.getCause();
      assertEquals(
        AmqpErrorCondition.SESSION_CANNOT_BE_LOCKED,
        assertInstanceOf(AmqpException.class, error).getErrorCondition()
      );
    }
    assertArrayEquals(new byte[] { 7 }, own(rival.acceptSession("s")).getSessionState());
  }

  @Test
  void administration() {
    admin.updateQueue(admin.createQueue(name).setMaxDeliveryCount(3));
    assertEquals(3, admin.getQueue(name).getMaxDeliveryCount());
    assertThrows(ResourceExistsException.class, () -> admin.createQueue(name));
    assertTrue(
      admin
        .listQueues()
        .stream()
        .anyMatch(it -> it.getName().equals(name))
    );
    send("a");
    assertEquals(1, admin.getQueueRuntimeProperties(name).getActiveMessageCount());
    admin.deleteQueue(name);
    assertFalse(admin.getQueueExists(name));
  }

  @Test
  void plainAmqp() throws Exception {
    var connection = own(Client.create()).connect(cluster.address().getHost(), cluster.address().getPort());
    connection.openSender(name).send(Message.create("a").property("n", 1)).awaitAccepted();
    var got = connection.openReceiver(name).receive().message();
    assertEquals("a", got.body());
    assertEquals(1, got.property("n"));
  }
}
