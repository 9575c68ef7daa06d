package consumers_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/relay"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// celeryVariable names a Python that has the packages of testdata/requirements.txt.
const celeryVariable = "COUNTERSIGN_TEST_CELERY_PYTHON"

// startCelery starts the worker of testdata/shipping.py, which declares its queue. It returns the worker's reports.
func startCelery(t *testing.T, url, queue string) *bufio.Scanner {
	t.Helper()
	python := os.Getenv(celeryVariable)
	if python == "" {
		t.Skipf("%s is not set: make test-brokers THOROUGH=1 installs Celery", celeryVariable)
	}
	reports, writer, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { _ = reports.Close() })
	require.NoError(t, reports.SetReadDeadline(time.Now().Add(patience)))

	worker := exec.CommandContext(t.Context(), python, "-B", "-m", "celery", "--app=shipping", "--quiet", "worker",
		"--pool=solo", "--queues="+queue, "--without-gossip", "--without-mingle")
	worker.Dir = "testdata"
	worker.Env = append(os.Environ(), "CELERY_BROKER_URL="+url)
	worker.Stderr = t.Output()
	worker.ExtraFiles = []*os.File{writer}
	require.NoError(t, worker.Start())
	t.Cleanup(func() { _ = worker.Wait() }) // the end of the test's context has killed it
	require.NoError(t, writer.Close())
	return bufio.NewScanner(reports)
}

func deleteQueue(t *testing.T, url, queue string) {
	t.Helper()
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDelete(queue, false, false, false)
	require.NoError(t, err)
	require.NoError(t, ch.ExchangeDelete(queue, false, false)) // Celery declares one with the queue's name
}

func TestCeleryRunsEachMessageAsATask(t *testing.T) {
	tier.Thorough(t)
	url := serverenv.RabbitMQ.Address(t)
	queue := "celery-" + rand.Text()
	t.Cleanup(func() { deleteQueue(t, url, queue) })
	reports := startCelery(t, url, queue)
	dial := func() (*amqp.Connection, error) { return amqp.Dial(url) }

	publisher := rabbitmq.New(dial, rabbitmq.Options{
		RoutingKey: func(relay.Publication) string { return queue },
		Prepare: func(_ context.Context, p relay.Publication, m *amqp.Publishing) error {
			m.ContentType, m.ContentEncoding = "application/json", "utf-8"
			m.Headers["task"], m.Headers["id"] = "ship", p.ID
			m.Body = fmt.Appendf(nil, "[[%s], {}, {}]", m.Body) // Celery's args, kwargs and embed
			return nil
		},
	})
	t.Cleanup(func() { _ = publisher.Close() })

	var ids sync.Map // of the publications, by their keys
	noting := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		ids.Store(p.Key(), p.ID)
		return publisher.Publish(ctx, p)
	})
	var messages []relay.Message
	for i := range 5 {
		order := strconv.Itoa(i)
		messages = append(messages, relay.Message{Kind: "ship", Key: order, Payload: fmt.Appendf(nil, `{"id":%q}`, order)})
	}
	sendThrough(t, noting, messages...) // the relay retries until the queue exists

	shipped := map[string]bool{}
	for len(shipped) < len(messages) {
		require.True(t, reports.Scan(), "the worker has run %d tasks: %v", len(shipped), reports.Err())
		var order, taskID string
		_, err := fmt.Sscan(reports.Text(), &order, &taskID)
		require.NoError(t, err)
		id, _ := ids.Load(order)
		assert.Equal(t, id, taskID)
		shipped[order] = true
	}
}
