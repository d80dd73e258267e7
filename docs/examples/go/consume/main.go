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
		err = consume(pb.NewConsumerServiceClient(conn), &pb.ConsumeStart{Topics: os.Args[2:3], Group: os.Args[3]})
		log.Print(err)
		time.Sleep(time.Second)
	}
	log.Fatal("stopped: ", err)
}

func consume(client pb.ConsumerServiceClient, start *pb.ConsumeStart) error {
	request := &pb.ConsumeRequest{Request: &pb.ConsumeRequest_Start{Start: start}}
	stream, err := client.Consume(context.Background())
	for err == nil {
		stream.Send(request) // If this fails, Recv returns the reason.
		var response *pb.ConsumeResponse
		response, err = stream.Recv()
		for _, record := range response.GetRecords() {
			fmt.Printf("%s %s\n", record.Key, record.Value)
		}
		request = &pb.ConsumeRequest{Request: &pb.ConsumeRequest_Commit{Commit: response.GetId()}}
	}
	return err
}
