// franz-go and sarama as programs for test_ways_in.py; the argument names one.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	xdg "github.com/xdg-go/scram"
)

type visit struct{ address, authority, certificate, mechanism, secret, topic, value string }

func main() {
	library := map[string]func(visit) ([]byte, error){"franz-go": withFranz, "sarama": withSarama}[os.Args[1]]
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		w := strings.Fields(lines.Text())
		if value, err := library(visit{w[0], w[1], w[2], w[3], w[4], w[5], w[6]}); err != nil {
			fmt.Printf("error %q\n", err)
		} else {
			fmt.Printf("%s\nok\n", value)
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func (v visit) tls() *tls.Config {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(v.authority)))
	if v.certificate != "-" {
		config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(v.certificate, v.certificate))}
	}
	return config
}

func withFranz(v visit) ([]byte, error) {
	options := []kgo.Opt{kgo.SeedBrokers(v.address), kgo.DialTLSConfig(v.tls())}
	mechanisms := map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: "alice", Pass: v.secret}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: "alice", Pass: v.secret}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: "alice", Pass: v.secret}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: v.secret}.AsMechanism(),
	}
	if mechanism, ok := mechanisms[v.mechanism]; ok {
		options = append(options, kgo.SASL(mechanism))
	}
	client := must(kgo.NewClient(options...))
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := client.Ping(ctx); err != nil {
		return nil, err
	}
	sent, err := client.ProduceSync(ctx, &kgo.Record{Topic: v.topic, Value: []byte(v.value)}).First()
	if err != nil {
		return nil, err
	}
	start := map[string]map[int32]kgo.Offset{v.topic: {0: kgo.NewOffset().At(sent.Offset)}}
	consumer := must(kgo.NewClient(append(options, kgo.ConsumePartitions(start))...))
	defer consumer.Close()
	fetches := consumer.PollRecords(ctx, 1)
	if err := fetches.Err(); err != nil {
		return nil, err
	}
	return fetches.Records()[0].Value, nil
}

// sarama leaves SCRAM and tokens to its user.
type conversation struct {
	hash xdg.HashGeneratorFcn
	*xdg.ClientConversation
}

func (c *conversation) Begin(user, password, authorization string) error {
	c.ClientConversation = must(c.hash.NewClient(user, password, authorization)).NewConversation()
	return nil
}

func (v visit) Token() (*sarama.AccessToken, error) {
	return &sarama.AccessToken{Token: v.secret}, nil
}

func withSarama(v visit) ([]byte, error) {
	config := sarama.NewConfig()
	config.Producer.Return.Successes, config.Metadata.Retry.Max = true, 0
	config.Net.TLS.Enable, config.Net.TLS.Config = true, v.tls()
	if login := &config.Net.SASL; v.mechanism != "-" {
		login.Enable, login.Mechanism = true, sarama.SASLMechanism(v.mechanism)
		login.User, login.Password, login.TokenProvider = "alice", v.secret, v
		hash := map[string]xdg.HashGeneratorFcn{"SCRAM-SHA-256": xdg.SHA256, "SCRAM-SHA-512": xdg.SHA512}[v.mechanism]
		login.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &conversation{hash: hash} }
	}
	client, err := sarama.NewClient([]string{v.address}, config)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	producer := must(sarama.NewSyncProducerFromClient(client))
	defer producer.Close()
	_, offset, err := producer.SendMessage(&sarama.ProducerMessage{Topic: v.topic, Value: sarama.StringEncoder(v.value)})
	if err != nil {
		return nil, err
	}
	partition, err := must(sarama.NewConsumerFromClient(client)).ConsumePartition(v.topic, 0, offset)
	if err != nil {
		return nil, err
	}
	defer partition.Close()
	return (<-partition.Messages()).Value, nil
}
