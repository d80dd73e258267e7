// Measures an AMQP cluster with many clients, queues or bindings, and prints a line for each figure.
package main

import (
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

var servers []string

func main() {
	rows := map[string]func(){"rpc": rpc, "churn": churn, "bindings": bindings, "backlog": backlog, "queues": queues}
	rows["get"] = func() { get(os.Args[3:]) }
	if len(os.Args) < 3 || rows[os.Args[1]] == nil {
		log.Fatal("usage: amqp rpc|churn|bindings|backlog|queues HOST:PORT,... or amqp get HOST:PORT,... SECONDS PID...")
	}
	time.AfterFunc(10*time.Minute, func() { log.Fatal("not finished after ten minutes") })
	servers = strings.Split(os.Args[2], ",")
	rows[os.Args[1]]()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// Opens a connection. The clients use the nodes in turn.
func connect(client int) *amqp.Channel {
	return must(must(amqp.Dial("amqp://" + servers[client%len(servers)])).Channel())
}

func durable(channel *amqp.Channel, name string) string {
	return must(channel.QueueDeclare(name, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})).Name
}

func exclusive(channel *amqp.Channel, name string) string {
	return must(channel.QueueDeclare(name, false, false, true, false, nil)).Name
}

func consume(channel *amqp.Channel, queue string, autoAck bool) <-chan amqp.Delivery {
	return must(channel.Consume(queue, "", autoAck, false, false, false, nil))
}

func next(deliveries <-chan amqp.Delivery) amqp.Delivery {
	delivery, isOpen := <-deliveries
	if !isOpen {
		log.Fatal("a consumer was closed")
	}
	return delivery
}

// Sends messages of 100 bytes, and waits for the confirms of each thousand.
func publish(channel *amqp.Channel, count int, exchange string, key func(int) string) {
	check(channel.Confirm(false))
	message := amqp.Publishing{Body: make([]byte, 100), DeliveryMode: amqp.Persistent}
	for first := 0; first < count; first += 1000 {
		var confirms []*amqp.DeferredConfirmation
		for number := first; number < min(count, first+1000); number++ {
			confirms = append(confirms, must(channel.PublishWithDeferredConfirm(exchange, key(number), false, false, message)))
		}
		for _, confirm := range confirms {
			if !confirm.Wait() {
				log.Fatal("a message was refused")
			}
		}
	}
}

// Runs clients at the same time, and prints the seconds until all have finished.
func measure(name string, clients int, work func(client int)) {
	start := time.Now()
	var running sync.WaitGroup
	for client := range clients {
		running.Add(1)
		go func() {
			defer running.Done()
			work(client)
		}()
	}
	running.Wait()
	fmt.Printf("%8.2f s  %s\n", time.Since(start).Seconds(), name)
}
