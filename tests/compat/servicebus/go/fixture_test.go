// Package servicebus tests the documented scenarios of azservicebus.
package servicebus

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"reflect"
	"runtime/debug"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/to"
	sb "github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus/admin"
)

const limit = 30 * time.Second

var address string

func TestMain(m *testing.M) {
	cluster := exec.Command(os.Getenv("DURAMEN"), "dev", "--json", "--port", "0")
	cluster.Stderr = os.Stderr
	events := json.NewDecoder(must(cluster.StdoutPipe()))
	check(cluster.Start())
	stop := func() { cluster.Process.Signal(syscall.SIGTERM) }
	defer cluster.Wait()
	defer stop()
	late := time.AfterFunc(limit, stop)
	var event struct{ Event, Servicebus string }
	for event.Event != "ready" {
		check(events.Decode(&event))
	}
	late.Stop()
	address = event.Servicebus
	m.Run()
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// plainHTTP is needed because administration always uses HTTPS.
type plainHTTP struct{}

func (plainHTTP) Do(request *policy.Request) (*http.Response, error) {
	request.Raw().URL.Scheme = "http"
	return request.Next()
}

// A scene has a deadline, and links to the entity of its name, which open at their first use.
type scene struct {
	context.Context
	t              *testing.T
	name           string
	admin          *admin.Client
	client         *sb.Client
	sender         *sb.Sender
	receiver, dead *sb.Receiver
}

func play(t *testing.T, run func(s scene)) {
	defer func() {
		if failure := recover(); failure != nil {
			t.Errorf("%v\n%s", failure, debug.Stack())
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	s := scene{Context: ctx, t: t, name: strings.ToLower(t.Name())}
	var options admin.ClientOptions
	options.PerRetryPolicies = []policy.Policy{plainHTTP{}}
	s.admin = must(admin.NewClientFromConnectionString(address, &options))
	s.client = must(sb.NewClientFromConnectionString(address, &sb.ClientOptions{RetryOptions: sb.RetryOptions{MaxRetries: -1}}))
	defer s.client.Close(s)
	s.sender = must(s.client.NewSender(s.name, nil))
	s.receiver = must(s.client.NewReceiverForQueue(s.name, nil))
	s.dead = must(s.client.NewReceiverForQueue(s.name, &sb.ReceiverOptions{SubQueue: sb.SubQueueDeadLetter}))
	run(s)
}

func (s scene) equal(got, want any) {
	s.t.Helper()
	if !reflect.DeepEqual(got, want) {
		s.t.Fatalf("got %#v, want %#v", got, want)
	}
}

func (s scene) hasCode(err error, code sb.Code) {
	s.t.Helper()
	var failure *sb.Error
	if !errors.As(err, &failure) || failure.Code != code {
		s.t.Fatalf("got %v, want %v", err, code)
	}
}

func (s scene) create(properties admin.QueueProperties) {
	must(s.admin.CreateQueue(s, s.name, &admin.CreateQueueOptions{Properties: &properties}))
}

func message(text string) *sb.Message {
	return &sb.Message{Body: []byte(text), MessageID: &text, Subject: &text}
}

func (s scene) send(texts ...string) {
	for _, text := range texts {
		check(s.sender.SendMessage(s, message(text), nil))
	}
}

func (s scene) expect(receiver *sb.Receiver, body string) *sb.ReceivedMessage {
	s.t.Helper()
	got := must(receiver.ReceiveMessages(s, 1, nil))[0]
	s.equal(string(got.Body), body)
	return got
}

// peek joins the bodies of the queue's messages.
func (s scene) peek() (bodies string) {
	for _, it := range must(s.receiver.PeekMessages(s, 100, &sb.PeekMessagesOptions{FromSequenceNumber: to.Ptr[int64](0)})) {
		bodies += string(it.Body)
	}
	return bodies
}
