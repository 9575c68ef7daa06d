package servers

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"testing"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// startBroker starts a broker if COUNTERSIGN_TEST_REQUIRE names it, as under make test-brokers.
// The tests of the broker modules restart Kafka and RabbitMQ with their clients.
func startBroker(t *testing.T, name string) *server {
	t.Helper()
	require.NoError(t, serverenv.CheckRequired())
	if !serverenv.IsRequired(name) {
		t.Skipf("%s does not name %s: make test-brokers runs this test", requireVariable, name)
	}
	emptied(t)
	i := slices.IndexFunc(brokerKinds, func(k kind) bool { return k.name == name })
	s, err := startFirstAvailable(t.Context(), t.Output(), brokerKinds[i])
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.stop()) })
	return s
}

func TestBrokerElasticMQKeepsMessagesWhenKilled(t *testing.T) {
	s := startBroker(t, "sqs")
	queue := url.QueryEscape(s.address + "/000000000000/kept")
	post(t, s.address+"/?Action=CreateQueue&QueueName=kept", http.StatusOK)
	post(t, s.address+"/?Action=SendMessage&MessageBody=survivor&QueueUrl="+queue, http.StatusOK)
	require.NoError(t, s.restart(t.Context()))

	// ElasticMQ answers before it has restored its queues, and a restored message does not end a long poll.
	assert.EventuallyWithT(t, func(c *assert.CollectT) {
		answer, err := http.Post(s.address+"/?Action=ReceiveMessage&QueueUrl="+queue, "", nil)
		require.NoError(c, err)
		content, err := io.ReadAll(answer.Body)
		require.NoError(c, errors.Join(err, answer.Body.Close()))
		assert.Contains(c, string(content), "survivor")
	}, startTimeout, pollInterval)
}

func TestBrokerRabbitMQLeavesNoNameServer(t *testing.T) {
	s := startBroker(t, "rabbitmq")
	p, ok := s.host.(*process)
	if !ok {
		t.Skip("it runs in a container")
	}
	port, err := strconv.Atoi(valueOf(p.command, "ERL_EPMD_PORT"))
	require.NoError(t, err)
	require.NoError(t, dialPort(t.Context(), port))
	_, err = s.admin(t.Context(), []string{"status"})
	require.ErrorContains(t, err, "must be one of")
	_, err = s.admin(t.Context(), []string{"list_queues"})
	require.NoError(t, err)

	require.NoError(t, s.stop())
	assert.Eventually(t, func() bool {
		return dialPort(t.Context(), port) != nil && s.ready(t.Context()) != nil
	}, startTimeout, pollInterval)
}
