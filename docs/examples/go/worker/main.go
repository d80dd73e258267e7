package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	pb "example/generated/duramen/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

func main() {
	conn, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	for err == nil || status.Code(err) == codes.Unavailable || status.Code(err) == codes.DeadlineExceeded {
		if err = work(context.Background(), pb.NewQueueServiceClient(conn), os.Args[2]); err != nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
	log.Fatal("stopped: ", err)
}

func work(ctx context.Context, client pb.QueueServiceClient, queue string) error {
	response, err := client.Receive(ctx, &pb.ReceiveRequest{Queue: queue, MaxMessages: 100, MaxWaitMs: 10_000})
	if err != nil || len(response.Messages) == 0 {
		return err
	}
	var settlements []*pb.Settlement
	for _, message := range response.Messages {
		fmt.Printf("%s %s\n", message.Record.Key, message.Record.Value)
		settlements = append(settlements, &pb.Settlement{Receipt: message.Receipt, Outcome: pb.Outcome_OUTCOME_DONE})
	}
	_, err = client.Settle(ctx, &pb.SettleRequest{Queue: queue, Settlements: settlements})
	return err
}
