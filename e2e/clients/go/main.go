// Clients that sign with credentials of all kinds, as e2e/clients/java's SignedClients are: the same words in and out.
//
// Arguments: name server, topic, consumer group.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

var (
	nameServer   = primitive.NewPassthroughResolver([]string{os.Args[1]})
	topic, group = os.Args[2], os.Args[3]
	producers    = map[string]rocketmq.Producer{}
	inOurWords   = strings.NewReplacer("CODE: ", "", ", DESC:", "", "\n", " ")
)

func credentials(text string) primitive.Credentials {
	user, password, _ := strings.Cut(text, ":")
	return primitive.Credentials{AccessKey: user, SecretKey: password}
}

func send(user string) (string, error) {
	if producers[user] == nil {
		options := []producer.Option{
			producer.WithNsResolver(nameServer),
			producer.WithGroupName("signed-clients"),
			producer.WithInstanceName(fmt.Sprint("producer-", len(producers))),
			producer.WithRetry(0),
		}
		// Only soak runs keep the default of 3 s, which a stalled machine exceeds.
		if os.Getenv("FLOTILLA_TIME_BOUNDS") != "1" {
			options = append(options, producer.WithSendMsgTimeout(time.Minute))
		}
		if user != "-" {
			options = append(options, producer.WithCredentials(credentials(user)))
		}
		made, err := rocketmq.NewProducer(options...)
		if err != nil {
			return "", err
		}
		if err := made.Start(); err != nil {
			return "", err
		}
		producers[user] = made
	}
	if _, err := producers[user].SendSync(context.Background(), primitive.NewMessage(topic, []byte("hello"))); err != nil {
		return "", err
	}
	return "SEND_OK", nil
}

func consume(user string, orderly bool) error {
	// Others see the name of an instance.
	name, _, _ := strings.Cut(user, ":")
	made, err := rocketmq.NewPushConsumer(
		consumer.WithNsResolver(nameServer),
		consumer.WithGroupName(group),
		consumer.WithInstance("consumer-"+name),
		consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset),
		consumer.WithCredentials(credentials(user)),
		consumer.WithConsumerOrder(orderly),
	)
	if err != nil {
		return err
	}
	got := func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		for _, message := range messages {
			fmt.Println("got", user, string(message.Body))
			if orderly && string(message.Body) == "poison" {
				return consumer.SuspendCurrentQueueAMoment, nil
			}
		}
		return consumer.ConsumeSuccess, nil
	}
	if err := made.Subscribe(topic, consumer.MessageSelector{}, got); err != nil {
		return err
	}
	return made.Start()
}

func main() {
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		verb, user, _ := strings.Cut(input.Text(), " ")
		if verb == "send" {
			outcome, err := send(user)
			if err != nil {
				outcome = inOurWords.Replace(err.Error())
			}
			fmt.Println("sent", user, outcome)
		} else if err := consume(user, verb == "order"); err != nil {
			fmt.Println("failed", user, err)
		} else {
			fmt.Println("consuming", user)
		}
	}
}
