// The cases of ../../../lib/security_cases.py with franz-go.
// Usage: security CASES
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const timeout = 30 * time.Second

type testCase struct {
	Name, Action, Topic, Group, Bootstrap, Authority, Keystore, Mechanism, User, Secret string
	Seconds                                                                             float64
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// observer records what a producer does not return: closed connections, and the first SASL error that it logs.
type observer struct {
	disconnects atomic.Int32
	saslError   atomic.Value
}

func (o *observer) OnBrokerDisconnect(kgo.BrokerMetadata, net.Conn) { o.disconnects.Add(1) }

func (o *observer) Level() kgo.LogLevel { return kgo.LogLevelDebug }

func (o *observer) Log(_ kgo.LogLevel, _ string, fields ...any) {
	for _, field := range fields {
		if err, ok := field.(error); ok && errors.Is(err, kerr.SaslAuthenticationFailed) {
			o.saslError.CompareAndSwap(nil, err.Error())
		}
	}
}

func (c testCase) client(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(c.Bootstrap))
	if c.Authority != "" {
		config := &tls.Config{RootCAs: x509.NewCertPool()}
		config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(c.Authority)))
		if c.Keystore != "" {
			// Unlike Certificates, this sends the certificate even if the broker does not list its issuer.
			certificate := must(tls.LoadX509KeyPair(c.Keystore, c.Keystore))
			config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &certificate, nil }
		}
		options = append(options, kgo.DialTLSConfig(config))
	}
	switch c.Mechanism {
	case "PLAIN":
		options = append(options, kgo.SASL(plain.Auth{User: c.User, Pass: c.Secret}.AsMechanism()))
	case "SCRAM-SHA-256":
		options = append(options, kgo.SASL(scram.Auth{User: c.User, Pass: c.Secret}.AsSha256Mechanism()))
	case "SCRAM-SHA-512":
		options = append(options, kgo.SASL(scram.Auth{User: c.User, Pass: c.Secret}.AsSha512Mechanism()))
	case "OAUTHBEARER":
		options = append(options, kgo.SASL(oauth.Auth{Token: c.Secret}.AsMechanism()))
	}
	return must(kgo.NewClient(options...))
}

func (c testCase) produce(ctx context.Context) error {
	var observed observer
	options := []kgo.Opt{kgo.WithHooks(&observed), kgo.WithLogger(&observed), kgo.RecordRetries(0), kgo.UnknownTopicRetries(0)}
	if c.Action == "hold" {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	client := c.client(options...)
	defer client.Close()
	// A producer retries failed connections until its deadline, but a single request returns the cause.
	if _, err := client.SeedBrokers()[0].Request(ctx, kmsg.NewPtrApiVersionsRequest()); err != nil {
		return err
	}
	send := func() error {
		return client.ProduceSync(ctx, &kgo.Record{Topic: c.Topic, Value: []byte(c.Name)}).FirstErr()
	}
	if err := send(); err != nil || c.Action != "hold" {
		return err
	}
	time.Sleep(time.Duration(c.Seconds * float64(time.Second)))
	if err := send(); err != nil {
		return fmt.Errorf("%w; SASL error: %v", err, observed.saslError.Load())
	}
	if observed.disconnects.Load() > 0 {
		return errors.New("a connection was closed")
	}
	return nil
}

func (c testCase) consume(ctx context.Context) error {
	client := c.client(kgo.ConsumerGroup(c.Group), kgo.ConsumeTopics(c.Topic), kgo.DisableAutoCommit())
	defer client.Close()
	fetches := client.PollRecords(ctx, 1)
	if err := fetches.Err(); err != nil {
		return err
	}
	if value := string(fetches.Records()[0].Value); value != c.Name {
		return fmt.Errorf("read %s", value)
	}
	return client.CommitUncommittedOffsets(ctx)
}

func (c testCase) outcome() string {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var err error
	if c.Action != "consume" {
		err = c.produce(ctx)
	}
	if err == nil && (c.Action == "consume" || c.Action == "round-trip") {
		err = c.consume(ctx)
	}
	if err != nil {
		return err.Error()
	}
	return "ok"
}

func main() {
	var cases []testCase
	check(json.Unmarshal(must(os.ReadFile(os.Args[1])), &cases))
	var group sync.WaitGroup
	var lock sync.Mutex
	outcomes := map[string]string{}
	for _, c := range cases {
		group.Go(func() {
			outcome := c.outcome()
			lock.Lock()
			defer lock.Unlock()
			outcomes[c.Name] = outcome
		})
	}
	group.Wait()
	check(json.NewEncoder(os.Stdout).Encode(outcomes))
}
