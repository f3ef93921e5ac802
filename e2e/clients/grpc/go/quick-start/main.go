// Has the lines of the manual, docs/examples/first-message.md; a test compares them.
package main

import (
	"context"
	"fmt"
	"log"

	rocketmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

func main() {
	client := &rocketmq.Config{Endpoint: "localhost:8081", Credentials: &credentials.SessionCredentials{}}
	producer, err := rocketmq.NewProducer(client, rocketmq.WithTopics("hello"))
	if err != nil {
		log.Fatal(err)
	}
	if err := producer.Start(); err != nil {
		log.Fatal(err)
	}
	receipts, err := producer.Send(context.Background(), &rocketmq.Message{Topic: "hello", Body: []byte("world")})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(receipts[0].MessageID)
}
