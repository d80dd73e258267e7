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
	if err != nil {
		log.Fatal(err)
	}
	for next := 0; next < 50_000; {
		request := &pb.PublishRequest{Topic: os.Args[2]}
		for n := next; n < next+500; n++ {
			record := &pb.Record{Key: fmt.Append(nil, "customer-", n%1000), Value: fmt.Append(nil, "order-", n)}
			request.Records = append(request.Records, record)
		}
		response, err := pb.NewLogServiceClient(conn).Publish(context.Background(), request)
		if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
			log.Print(err)
			time.Sleep(time.Second)
		} else if err != nil {
			log.Fatal(err)
		}
		for _, stored := range response.GetRecords() {
			fmt.Println("partition", stored.Partition, "offset", stored.Offset)
			next++
		}
	}
}
