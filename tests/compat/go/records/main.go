// Prints the records of a partition up to an offset with kafka-go: records BROKERS TOPIC LAST
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/segmentio/kafka-go"
)

func main() {
	last, err := strconv.ParseInt(os.Args[3], 10, 64)
	if err != nil {
		log.Fatal(err)
	}
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: strings.Split(os.Args[1], ","), Topic: os.Args[2]})
	for offset := int64(-1); offset < last; {
		message, err := reader.ReadMessage(context.Background())
		if err != nil {
			log.Fatal(err)
		}
		offset = message.Offset
		fmt.Printf("%d %x %x\n", offset, message.Key, message.Value)
	}
}
