package serverenv

import (
	"context"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"
)

// The brokers. Only make test-brokers starts them.
var (
	// Kafka's address is host:port.
	Kafka = Kind{"kafka", "COUNTERSIGN_TEST_KAFKA_ADDRESS", "COUNTERSIGN_TEST_KAFKA_CONTROL"}
	// Kafka3 is a Kafka of version 3, whose requests name a topic where later ones have its id.
	Kafka3 = Kind{"kafka3", "COUNTERSIGN_TEST_KAFKA3_ADDRESS", "COUNTERSIGN_TEST_KAFKA3_CONTROL"}
	// RabbitMQ's address is an amqp URL.
	RabbitMQ = Kind{"rabbitmq", "COUNTERSIGN_TEST_RABBITMQ_URL", "COUNTERSIGN_TEST_RABBITMQ_CONTROL"}
	// SQS is the imitation ElasticMQ. Its address is an http URL.
	SQS = Kind{"sqs", "COUNTERSIGN_TEST_SQS_URL", "COUNTERSIGN_TEST_SQS_CONTROL"}
)

// A Control is the URL that controls one server.
type Control string

// SharedControl returns the control of the server of Address, which must not be restarted. If
// it has none, the test is skipped.
func (k Kind) SharedControl(t testing.TB) Control {
	t.Helper()
	k.Address(t)
	control := os.Getenv(k.control)
	if control == "" {
		t.Skipf("%s is not set: this test must control its %s server", k.control, k.name)
	}
	return Control(control)
}

// Controlled is like Own, but returns the control of the new server. If no servers can be
// started, the test is skipped.
func (k Kind) Controlled(t testing.TB) (address string, control Control) {
	t.Helper()
	answer, err := post(t.Context(), string(k.SharedControl(t))+"/another", http.StatusCreated)
	if err != nil {
		t.Fatalf("start a server: %v", err)
	}
	address, own, _ := strings.Cut(strings.TrimSpace(answer), "\n")
	t.Cleanup(func() {
		if _, err := post(context.Background(), own+"/stop", http.StatusNoContent); err != nil {
			t.Errorf("stop a server: %v", err)
		}
	})
	return address, Control(own)
}

// Restart kills the server like kill -9, and returns when it is ready again.
func (c Control) Restart(ctx context.Context) error {
	_, err := post(ctx, string(c)+"/restart", http.StatusNoContent)
	return err
}

// Admin runs rabbitmqctl against a RabbitMQ, and returns its output.
func (c Control) Admin(ctx context.Context, arguments ...string) (string, error) {
	return post(ctx, string(c)+"/admin?"+url.Values{"arg": arguments}.Encode(), http.StatusOK)
}
