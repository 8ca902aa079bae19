package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// runSecured writes one record and prints what it reads back. See tests/security/test_security_protocols.py.
func runSecured(client string) error {
	encryption, err := tlsOfEnvironment()
	if err != nil {
		return err
	}
	if client == "sarama" {
		return saramaSecured(os.Getenv("KAFKA_ADDRESS"), os.Getenv("KAFKA_TOPIC"), encryption)
	}
	return franzSecured(os.Getenv("KAFKA_ADDRESS"), os.Getenv("KAFKA_TOPIC"), encryption)
}

func tlsOfEnvironment() (*tls.Config, error) {
	if os.Getenv("KAFKA_CA") == "" {
		return nil, nil
	}
	authority, err := os.ReadFile(os.Getenv("KAFKA_CA"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	own, err := tls.LoadX509KeyPair(os.Getenv("KAFKA_STORE"), os.Getenv("KAFKA_STORE"))
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}}, err
}

func saslOfEnvironment() sasl.Mechanism {
	password := os.Getenv("KAFKA_PASSWORD")
	return map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: "alice", Pass: password}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: "alice", Pass: password}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: "alice", Pass: password}.AsSha512Mechanism(),
	}[os.Getenv("KAFKA_MECHANISM")]
}

func franzSecured(address, topic string, encryption *tls.Config) error {
	options := []kgo.Opt{kgo.SeedBrokers(address), kgo.DialTLSConfig(encryption), kgo.ConsumeTopics(topic)}
	if mechanism := saslOfEnvironment(); mechanism != nil {
		options = append(options, kgo.SASL(mechanism))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx := context.Background()
	if err := client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(topic)}).FirstErr(); err != nil {
		return err
	}
	fetches := client.PollRecords(ctx, 1)
	fetches.EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
	return fetches.Err()
}

// saramaScram computes the messages of SCRAM, which sarama leaves to the application.
type saramaScram struct {
	session sasl.Session
	done    bool
}

func (s *saramaScram) Begin(_, _, _ string) error { return nil }

func (s *saramaScram) Done() bool { return s.done }

func (s *saramaScram) Step(challenge string) (_ string, err error) {
	var message []byte
	if s.session == nil {
		s.session, message, err = saslOfEnvironment().Authenticate(context.Background(), "")
	} else {
		s.done, message, err = s.session.Challenge([]byte(challenge))
	}
	return string(message), err
}

func saramaSecured(address, topic string, encryption *tls.Config) error {
	config := saramaConfig()
	config.Net.TLS.Enable, config.Net.TLS.Config = encryption != nil, encryption
	if mechanism := os.Getenv("KAFKA_MECHANISM"); mechanism != "" {
		config.Net.SASL.Enable, config.Net.SASL.Mechanism = true, sarama.SASLMechanism(mechanism)
		config.Net.SASL.User, config.Net.SASL.Password = "alice", os.Getenv("KAFKA_PASSWORD")
		config.Net.SASL.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &saramaScram{} }
	}
	producer, err := sarama.NewSyncProducer([]string{address}, config)
	if err != nil {
		return err
	}
	if _, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(topic)}); err != nil {
		return err
	}
	consumer, err := sarama.NewConsumer([]string{address}, config)
	if err != nil {
		return err
	}
	partition, err := consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)
	if err != nil {
		return err
	}
	fmt.Println(string((<-partition.Messages()).Value))
	return nil
}
