// Compares the CPU time that three nodes spend on a message of Service Bus and of AMQP 0-9-1.
//
//	DURAMEN=/path/to/optimized/duramen go -C benches/servicebus run .
//
// Each worker sends a durable message, awaits its confirmation, receives one and acknowledges it.
// Both protocols use the same queue, so they have the same leader, and visit the nodes in turn.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	sb "github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus"
	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	queue   = "bench"
	pairs   = 6
	runTime = 2 * time.Second
	// The unit of /proc/PID/stat.
	tickMicros = 10_000
)

type node struct {
	Event, Amqp, Servicebus string
	Pid                     int
}

// A protocol connects. It returns a worker's step, and a function that disconnects.
type protocol func(ctx context.Context, at node, window int) (step func([]byte), stop func())

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func rabbit(ctx context.Context, at node, window int) (func([]byte), func()) {
	connection := must(amqp.Dial("amqp://" + at.Amqp))
	sender, receiver := must(connection.Channel()), must(connection.Channel())
	must(sender.QueueDeclare(queue, true, false, false, false, nil))
	check(sender.Confirm(false))
	check(receiver.Qos(window, 0, false))
	deliveries := must(receiver.Consume(queue, "", false, false, false, false, nil))
	return func(body []byte) {
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body}
		if !must(must(sender.PublishWithDeferredConfirm("", queue, false, false, message)).WaitContext(ctx)) {
			panic("a message was refused")
		}
		check((<-deliveries).Ack(false))
	}, func() { check(connection.Close()) }
}

func serviceBus(ctx context.Context, at node, window int) (func([]byte), func()) {
	client := must(sb.NewClientFromConnectionString(at.Servicebus, nil))
	sender, receiver := must(client.NewSender(queue, nil)), must(client.NewReceiverForQueue(queue, nil))
	deliveries := make(chan *sb.ReceivedMessage, window)
	receiving, cancel := context.WithCancel(ctx)
	var tasks sync.WaitGroup
	tasks.Go(func() {
		for {
			messages, err := receiver.ReceiveMessages(receiving, window, &sb.ReceiveMessagesOptions{TimeAfterFirstMessage: time.Millisecond})
			if receiving.Err() != nil {
				return
			}
			for _, it := range must(messages, err) {
				deliveries <- it
			}
		}
	})
	// As in AMQP 0-9-1, a worker goes on before its acknowledgement is stored.
	settling := make(chan struct{}, window)
	step := func(body []byte) {
		check(sender.SendMessage(ctx, &sb.Message{Body: body}, nil))
		message := <-deliveries
		settling <- struct{}{}
		tasks.Go(func() {
			check(receiver.CompleteMessage(ctx, message, nil))
			<-settling
		})
	}
	return step, func() {
		cancel()
		tasks.Wait()
		check(client.Close(ctx))
	}
}

// cpu returns the user and system time of the nodes in microseconds.
func cpu(nodes []node) (sum int) {
	for _, it := range nodes {
		stat := string(must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", it.Pid))))
		fields := strings.Fields(stat[strings.LastIndex(stat, ")")+1:])
		sum += (must(strconv.Atoi(fields[11])) + must(strconv.Atoi(fields[12]))) * tickMicros
	}
	return sum
}

// measure returns the microseconds for each message.
func measure(connect protocol, nodes []node, at node, window int) float64 {
	defer time.AfterFunc(30*time.Second, func() { panic("the run is stuck") }).Stop()
	step, stop := connect(context.Background(), at, window)
	step([]byte("opens the links"))
	var count atomic.Int64
	var workers sync.WaitGroup
	before, started := cpu(nodes), time.Now()
	for worker := range window {
		workers.Go(func() {
			random, body := rand.NewChaCha8([32]byte{byte(worker)}), make([]byte, 1000)
			for time.Since(started) < runTime {
				must(random.Read(body))
				step(body)
				count.Add(1)
			}
		})
	}
	workers.Wait()
	stop()
	return float64(cpu(nodes)-before) / float64(count.Load())
}

func main() {
	cluster := exec.Command(os.Getenv("DURAMEN"), "dev", "--json", "--port", "0")
	cluster.Stderr, cluster.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	events := json.NewDecoder(must(cluster.StdoutPipe()))
	check(cluster.Start())
	defer cluster.Wait()
	defer cluster.Process.Signal(syscall.SIGTERM)
	var nodes []node
	for event := (node{}); event.Event != "ready"; {
		check(events.Decode(&event))
		if event.Event == "node" {
			nodes = append(nodes, event)
		}
	}
	protocols := []protocol{rabbit, serviceBus}
	for _, warmUp := range protocols {
		measure(warmUp, nodes, nodes[0], 100)
	}
	for _, window := range []int{1, 100} {
		var ratios []float64
		for pair := range pairs {
			var cost [2]float64
			at := pair % len(nodes)
			for _, turn := range []int{pair % 2, 1 - pair%2} {
				cost[turn] = measure(protocols[turn], nodes, nodes[at], window)
			}
			ratios = append(ratios, cost[1]/cost[0])
			fmt.Printf("  node %d: AMQP 0-9-1 %.0f µs, Service Bus %.0f µs\n", at+1, cost[0], cost[1])
		}
		slices.Sort(ratios)
		median := (ratios[(pairs-1)/2] + ratios[pairs/2]) / 2
		fmt.Printf("%d in flight: median ratio %.2f (%.2f to %.2f)\n", window, median, ratios[0], ratios[pairs-1])
	}
}
