package servicebus

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore/to"
	sb "github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus/admin"
)

func TestLargeMessageWithProperties(t *testing.T) {
	play(t, func(s scene) {
		body, properties := strings.Repeat("x", 200_000), map[string]any{"int": int32(1), "long": int64(2), "flag": true}
		check(s.sender.SendMessage(s, &sb.Message{Body: []byte(body), ApplicationProperties: properties}, nil))
		got := s.expect(s.receiver, body)
		s.equal(got.ApplicationProperties, properties)
		s.equal(got.LockedUntil.After(*got.EnqueuedTime), true)
		check(s.receiver.CompleteMessage(s, got, nil))
		s.equal(s.peek(), "")
	})
}

func TestBatchPeekAndDelete(t *testing.T) {
	play(t, func(s scene) {
		batch := must(s.sender.NewMessageBatch(s, nil))
		check(batch.AddMessage(message("a"), nil))
		check(batch.AddMessage(message("b"), nil))
		check(s.sender.SendMessageBatch(s, batch, nil))
		s.equal(s.peek(), "ab")
		receiver := must(s.client.NewReceiverForQueue(s.name, &sb.ReceiverOptions{ReceiveMode: sb.ReceiveModeReceiveAndDelete}))
		s.expect(receiver, "a")
		s.expect(receiver, "b")
		s.equal(s.peek(), "")
	})
}

func TestReceiveWithoutMessages(t *testing.T) {
	play(t, func(s scene) {
		s.equal(s.peek(), "")
		short, cancel := context.WithTimeout(s, 200*time.Millisecond)
		defer cancel()
		_, err := s.receiver.ReceiveMessages(short, 10, nil)
		s.equal(errors.Is(err, context.DeadlineExceeded), true)
		s.send("a")
		s.equal(s.expect(s.receiver, "a").DeliveryCount, uint32(1))
	})
}

func TestAbandonAndRenew(t *testing.T) {
	play(t, func(s scene) {
		s.send("a")
		changes := map[string]any{"tries": int64(1)}
		check(s.receiver.AbandonMessage(s, s.expect(s.receiver, "a"), &sb.AbandonMessageOptions{PropertiesToModify: changes}))
		got := s.expect(s.receiver, "a")
		s.equal(got.DeliveryCount, uint32(2))
		s.equal(got.ApplicationProperties, changes)
		check(s.receiver.RenewMessageLock(s, got, nil))
	})
}

func TestLostLock(t *testing.T) {
	play(t, func(s scene) {
		s.create(admin.QueueProperties{LockDuration: to.Ptr("PT5S")})
		s.send("a")
		first := s.expect(s.receiver, "a")
		s.expect(s.receiver, "a")
		s.hasCode(s.receiver.CompleteMessage(s, first, nil), sb.CodeLockLost)
	})
}

func TestDeadLetter(t *testing.T) {
	play(t, func(s scene) {
		s.send("a")
		check(s.receiver.DeadLetterMessage(s, s.expect(s.receiver, "a"), &sb.DeadLetterOptions{Reason: to.Ptr("bad")}))
		s.equal(*s.expect(s.dead, "a").DeadLetterReason, "bad")
	})
}

func TestDeferral(t *testing.T) {
	play(t, func(s scene) {
		s.send("a")
		got := s.expect(s.receiver, "a")
		check(s.receiver.DeferMessage(s, got, nil))
		got = must(s.receiver.ReceiveDeferredMessages(s, []int64{*got.SequenceNumber}, nil))[0]
		s.equal(got.State, sb.MessageStateDeferred)
		check(s.receiver.CompleteMessage(s, got, nil))
		s.equal(s.peek(), "")
	})
}

func TestScheduleAndCancel(t *testing.T) {
	play(t, func(s scene) {
		numbers := must(s.sender.ScheduleMessages(s, []*sb.Message{message("never"), message("ever")}, time.Now().Add(time.Hour), nil))
		check(s.sender.CancelScheduledMessages(s, numbers, nil))
		must(s.sender.ScheduleMessages(s, []*sb.Message{message("soon")}, time.Now().Add(time.Second), nil))
		s.equal(s.peek(), "soon")
		s.expect(s.receiver, "soon")
	})
}

func TestTimeToLive(t *testing.T) {
	play(t, func(s scene) {
		s.create(admin.QueueProperties{DeadLetteringOnMessageExpiration: to.Ptr(true)})
		check(s.sender.SendMessage(s, &sb.Message{Body: []byte("a"), TimeToLive: to.Ptr(time.Millisecond)}, nil))
		for s.peek() != "" {
		}
		s.equal(*s.expect(s.dead, "a").DeadLetterReason, "TTLExpiredException")
	})
}

func TestDuplicates(t *testing.T) {
	play(t, func(s scene) {
		s.create(admin.QueueProperties{RequiresDuplicateDetection: to.Ptr(true)})
		s.send("a", "a", "b")
		s.equal(s.peek(), "ab")
	})
}

func TestRules(t *testing.T) {
	play(t, func(s scene) {
		must(s.admin.CreateTopic(s, s.name, nil))
		must(s.admin.CreateSubscription(s, s.name, "s", nil))
		must(s.admin.DeleteRule(s, s.name, "s", "$Default", nil))
		for _, rule := range []*admin.CreateRuleOptions{
			{Name: to.Ptr("red"), Filter: &admin.CorrelationFilter{Subject: to.Ptr("red")}},
			{Name: to.Ptr("blue"), Filter: &admin.SQLFilter{Expression: "sys.Label LIKE 'b%'"}, Action: &admin.SQLAction{Expression: "SET seen = 'yes'"}},
		} {
			must(s.admin.CreateRule(s, s.name, "s", rule))
		}
		s.send("green", "red", "blue")
		receiver := must(s.client.NewReceiverForSubscription(s.name, "s", nil))
		s.expect(receiver, "red")
		s.equal(s.expect(receiver, "blue").ApplicationProperties["seen"], "yes")
	})
}

func TestForwarding(t *testing.T) {
	play(t, func(s scene) {
		must(s.admin.CreateQueue(s, "target", nil))
		s.create(admin.QueueProperties{ForwardTo: to.Ptr("target")})
		s.send("a")
		s.expect(must(s.client.NewReceiverForQueue("target", nil)), "a")
	})
}

func TestSessions(t *testing.T) {
	play(t, func(s scene) {
		s.create(admin.QueueProperties{RequiresSession: to.Ptr(true)})
		check(s.sender.SendMessage(s, &sb.Message{Body: []byte("a"), SessionID: to.Ptr("s")}, nil))
		session := must(s.client.AcceptNextSessionForQueue(s, s.name, nil))
		s.equal(session.SessionID(), "s")
		check(session.CompleteMessage(s, must(session.ReceiveMessages(s, 1, nil))[0], nil))
		check(session.SetSessionState(s, []byte{7}, nil))
		check(session.RenewSessionLock(s, nil))
		_, err := s.client.AcceptSessionForQueue(s, s.name, "s", nil)
		if err == nil || !strings.Contains(err.Error(), "session-cannot-be-locked") {
			t.Fatalf("a second owner got %v", err)
		}
		check(session.Close(s))
		session = must(s.client.AcceptSessionForQueue(s, s.name, "s", nil))
		s.equal(must(session.GetSessionState(s, nil)), []byte{7})
	})
}

func TestAdministration(t *testing.T) {
	play(t, func(s scene) {
		properties := must(s.admin.CreateQueue(s, s.name, nil)).QueueProperties
		properties.MaxDeliveryCount = to.Ptr[int32](3)
		must(s.admin.UpdateQueue(s, s.name, properties, nil))
		s.equal(*must(s.admin.GetQueue(s, s.name, nil)).MaxDeliveryCount, int32(3))
		queues := must(s.admin.NewListQueuesPager(nil).NextPage(s)).Queues
		s.equal(slices.ContainsFunc(queues, func(it admin.QueueItem) bool { return it.QueueName == s.name }), true)
		s.send("a")
		s.equal(must(s.admin.GetQueueRuntimeProperties(s, s.name, nil)).ActiveMessageCount, int32(1))
		must(s.admin.DeleteQueue(s, s.name, nil))
		s.equal(must(s.admin.GetQueue(s, s.name, nil)) == nil, true)
	})
}
