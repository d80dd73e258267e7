package main

import (
	"fmt"
	"log"

	amqp "github.com/rabbitmq/amqp091-go"
)

func rpc() {
	const clients = 300
	for number := range 3 {
		server := connect(number)
		check(server.Qos(100, 0, false))
		requests := consume(server, durable(server, "requests"), false)
		go func() {
			for request := range requests {
				check(server.Publish("", request.ReplyTo, false, false, amqp.Publishing{Body: request.Body}))
				check(request.Ack(false))
			}
		}()
	}
	var calls [clients]func()
	measure("300 RPC clients connect and declare their reply queues", clients, func(client int) {
		channel := connect(client)
		queue := exclusive(channel, "")
		replies := consume(channel, queue, true)
		calls[client] = func() {
			check(channel.Publish("", "requests", false, false, amqp.Publishing{Body: make([]byte, 100), ReplyTo: queue}))
			next(replies)
		}
	})
	measure("they make 50 calls each", clients, func(client int) {
		for range 50 {
			calls[client]()
		}
	})
}

func churn() {
	channel := connect(0)
	run := func(kind string, declare func(*amqp.Channel, string) string) {
		measure("declare, bind and delete 200 "+kind+" queues", 1, func(int) {
			for number := range 200 {
				queue := declare(channel, fmt.Sprint(kind, number))
				check(channel.QueueBind(queue, queue, "amq.direct", false, nil))
				must(channel.QueueDelete(queue, false, false, false))
			}
		})
	}
	run("durable", durable)
	run("exclusive", exclusive)
}

func bindings() {
	for _, count := range []int{10, 10_000} {
		channel := connect(0)
		name := durable(channel, fmt.Sprint("routed", count))
		check(channel.ExchangeDeclare(name, "topic", true, false, false, false, nil))
		measure(fmt.Sprint("10 clients add ", count, " bindings"), 10, func(client int) {
			own := connect(client)
			for number := client; number < count; number += 10 {
				check(own.QueueBind(name, fmt.Sprintf("user.%d.*", number), name, false, nil))
			}
		})
		measure("route 100,000 messages through them", 1, func(int) {
			publish(channel, 100_000, name, func(number int) string { return fmt.Sprintf("user.%d.new", number%count) })
		})
		if stored := must(channel.QueuePurge(name, false)); stored != 100_000 {
			log.Fatal("the queue has ", stored, " messages")
		}
	}
}

func backlog() {
	const count = 200_000
	channel := connect(0)
	queue := durable(channel, "backlog")
	measure("publish 200,000 messages", 1, func(int) { publish(channel, count, "", func(int) string { return queue }) })
	measure("consume them", 1, func(int) {
		check(channel.Qos(1000, 0, false))
		deliveries := consume(channel, queue, false)
		for range count {
			check(next(deliveries).Ack(false))
		}
	})
}

func queues() {
	const clients, each = 10, 200
	measure("10 clients declare and consume 2,000 queues, and pass a message through each", clients, func(client int) {
		channel := connect(client)
		name := func(number int) string { return fmt.Sprint("queue", client*each+number) }
		var consumers []<-chan amqp.Delivery
		for number := range each {
			consumers = append(consumers, consume(channel, durable(channel, name(number)), false))
		}
		publish(channel, each, "", name)
		for _, deliveries := range consumers {
			check(next(deliveries).Ack(false))
		}
	})
}
