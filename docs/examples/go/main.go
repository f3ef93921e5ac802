// Sends three messages with the official gRPC SDK, and consumes them.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	rocketmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
	protocol "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
)

const (
	topic = "go-orders"
	group = "go-billing"
	// The default of 3 s is too short on a busy machine.
	requestTimeout = 30 * time.Second
	// A message that is not acknowledged within this time is delivered again.
	invisibleTime = 30 * time.Second
)

func main() {
	// The SDK's default, /logs/rocketmqlogs, is writable only by root.
	os.Setenv(rocketmq.CLIENT_LOG_ROOT, filepath.Join(os.TempDir(), "rocketmqlogs"))
	rocketmq.ResetLogger()

	config := &rocketmq.Config{
		// The gRPC port of any node; there is no proxy.
		Endpoint:      cmp.Or(os.Getenv("ROCKETMQ_ENDPOINT"), "127.0.0.1:8081"),
		ConsumerGroup: group,
		Credentials:   &credentials.SessionCredentials{},
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	orders, err := send(ctx, config)
	if err != nil {
		log.Fatalf("cannot send; is a cluster running at %s? %v", config.Endpoint, err)
	}
	if err := consume(ctx, config, orders); err != nil {
		log.Fatalf("cannot consume; check the group with `flotilla consumer-group describe %s`: %v", group, err)
	}
}

// send returns the set of orders that it sent.
func send(ctx context.Context, config *rocketmq.Config) (map[string]bool, error) {
	producer, err := rocketmq.NewProducer(config, rocketmq.WithTopics(topic))
	if err != nil {
		return nil, err
	}
	producer.SetRequestTimeout(requestTimeout)
	if err := producer.Start(); err != nil {
		return nil, err
	}
	defer producer.GracefulStop()

	orders := map[string]bool{}
	for range 3 {
		order := fmt.Sprintf("order-%08x", rand.Uint32())
		message := &rocketmq.Message{Topic: topic, Body: []byte(order)}
		// The console and `flotilla message find` find a message by its key.
		message.SetKeys(order)
		// Returns once a quorum of replicas has fsynced the message.
		if _, err := producer.Send(ctx, message); err != nil {
			return nil, err
		}
		fmt.Println("plain: sent", order)
		orders[order] = true
	}
	return orders, nil
}

// consume returns when the pending orders have arrived. A real consumer keeps running.
func consume(ctx context.Context, config *rocketmq.Config, pending map[string]bool) error {
	consumer, err := rocketmq.NewSimpleConsumer(config,
		rocketmq.WithSimpleAwaitDuration(5*time.Second),
		rocketmq.WithSimpleSubscriptionExpressions(map[string]*rocketmq.FilterExpression{topic: rocketmq.SUB_ALL}))
	if err != nil {
		return err
	}
	consumer.SetRequestTimeout(requestTimeout)
	if err := consumer.Start(); err != nil {
		return err
	}
	defer consumer.GracefulStop()

	for len(pending) > 0 {
		messages, err := consumer.Receive(ctx, 16, invisibleTime)
		// The SDK reports a long poll that found nothing as an error.
		if status, ok := rocketmq.AsErrRpcStatus(err); ok && status.Code == int32(protocol.Code_MESSAGE_NOT_FOUND) {
			continue
		}
		if err != nil {
			return err
		}
		for _, message := range messages {
			order := string(message.GetBody())
			fmt.Println("plain: received", order)
			// Acknowledge after the work, so that a crash repeats the message instead of losing it.
			if err := consumer.Ack(ctx, message); err != nil {
				return err
			}
			delete(pending, order)
		}
	}
	return nil
}
