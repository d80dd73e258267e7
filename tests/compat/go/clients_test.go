package clients

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const records = 500

func value(number int) string { return fmt.Sprintf("value %d", number) }

// check fails unless every record was read once.
func check(t *testing.T, seen map[string]int) {
	t.Helper()
	for number := range records {
		if seen[value(number)] != 1 {
			t.Fatalf("record %d was read %d times", number, seen[value(number)])
		}
	}
}

func TestClients(t *testing.T) {
	servers := StartCluster(t, 3)
	t.Run("franz-go", func(t *testing.T) { testFranz(t, servers) })
	t.Run("sarama", func(t *testing.T) { testSarama(t, servers) })
	t.Run("kafka-go", func(t *testing.T) { testKafkaGo(t, servers) })
}

func testFranz(t *testing.T, servers []string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client, err := kgo.NewClient(
		kgo.SeedBrokers(servers...),
		kgo.ConsumerGroup("franz"),
		kgo.ConsumeTopics("franz"),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
	)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	admin := kadm.NewClient(client)
	if _, err := admin.CreateTopic(ctx, 3, -1, nil, "franz"); err != nil {
		t.Fatal(err)
	}
	for number := range records {
		record := &kgo.Record{Topic: "franz", Key: []byte(value(number)), Value: []byte(value(number))}
		client.Produce(ctx, record, func(_ *kgo.Record, err error) {
			if err != nil {
				t.Error(err)
			}
		})
	}
	if err := client.Flush(ctx); err != nil {
		t.Fatal(err)
	}
	seen := map[string]int{}
	for len(seen) < records {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			t.Fatal(err)
		}
		fetches.EachRecord(func(record *kgo.Record) { seen[string(record.Value)]++ })
	}
	check(t, seen)
	if err := client.CommitUncommittedOffsets(ctx); err != nil {
		t.Fatal(err)
	}
	lag, err := admin.Lag(ctx, "franz")
	if err != nil || lag.Error() != nil {
		t.Fatal(err, lag.Error())
	}
	if total := lag["franz"].Lag.Total(); total != 0 {
		t.Fatalf("the group lags %d records behind", total)
	}
}

func testSarama(t *testing.T, servers []string) {
	config := sarama.NewConfig()
	config.Version = sarama.V2_8_0_0
	config.Producer.Return.Successes = true
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Net.MaxOpenRequests = 1
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	admin, err := sarama.NewClusterAdmin(servers, config)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	detail := &sarama.TopicDetail{NumPartitions: 2, ReplicationFactor: 1}
	if err := admin.CreateTopic("sarama", detail, false); err != nil {
		t.Fatal(err)
	}
	producer, err := sarama.NewSyncProducer(servers, config)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	var messages []*sarama.ProducerMessage
	for number := range records {
		message := &sarama.ProducerMessage{Topic: "sarama", Value: sarama.StringEncoder(value(number))}
		messages = append(messages, message)
	}
	if err := producer.SendMessages(messages); err != nil {
		t.Fatal(err)
	}
	group, err := sarama.NewConsumerGroup(servers, "sarama", config)
	if err != nil {
		t.Fatal(err)
	}
	defer group.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	reader := &saramaReader{values: make(chan string, records)}
	go func() {
		for ctx.Err() == nil {
			_ = group.Consume(ctx, []string{"sarama"}, reader)
		}
	}()
	seen := map[string]int{}
	for len(seen) < records {
		select {
		case value := <-reader.values:
			seen[value]++
		case <-ctx.Done():
			t.Fatalf("%d records", len(seen))
		}
	}
	check(t, seen)
}

type saramaReader struct{ values chan string }

func (*saramaReader) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*saramaReader) Cleanup(sarama.ConsumerGroupSession) error { return nil }
func (reader *saramaReader) ConsumeClaim(
	session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim,
) error {
	for message := range claim.Messages() {
		reader.values <- string(message.Value)
		session.MarkMessage(message, "")
	}
	return nil
}

func testKafkaGo(t *testing.T, servers []string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	writer := &kafka.Writer{
		Addr: kafka.TCP(servers...), Topic: "kafka-go", AllowAutoTopicCreation: true,
		BatchTimeout: 5 * time.Millisecond, Compression: kafka.Snappy,
	}
	defer writer.Close()
	var messages []kafka.Message
	for number := range records {
		messages = append(messages, kafka.Message{Value: []byte(value(number))})
	}
	if err := writer.WriteMessages(ctx, messages...); err != nil {
		t.Fatal(err)
	}
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: servers, GroupID: "kafka-go", Topic: "kafka-go", StartOffset: kafka.FirstOffset,
	})
	defer reader.Close()
	seen := map[string]int{}
	for len(seen) < records {
		message, err := reader.ReadMessage(ctx)
		if err != nil {
			t.Fatal(err)
		}
		seen[string(message.Value)]++
	}
	check(t, seen)
}
