package rabbitmq_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/relay"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDrill(t *testing.T) {
	brokerrun.RunDrill(t, brokerrun.Drill{Server: "rabbitmq", Create: createForDrill, Connect: connectForDrill})
}

func urlOf(host string) string { return "amqp://guest:guest@" + host + "/" }

// dialInTurn takes the next host for each connection, as a load balancer does.
func dialInTurn(hosts []string) rabbitmq.Dial {
	var dials atomic.Int64
	return func() (*amqp.Connection, error) {
		return amqp.Dial(urlOf(hosts[int(dials.Add(1)-1)%len(hosts)]))
	}
}

func connectForDrill(t *testing.T, hosts []string) brokerrun.Clients {
	publisher := rabbitmq.New(dialInTurn(hosts), rabbitmq.Options{Exchange: func(relay.Publication) string { return "orders" }})
	t.Cleanup(func() { assert.NoError(t, publisher.Close()) })
	return brokerrun.Clients{
		Publisher: publisher,
		WithSource: func(_ context.Context, queue string, consume func(ack.Source) error) error {
			return consume(rabbitmq.Source(dialInTurn(hosts), queue, rabbitmq.SourceOptions{}))
		},
	}
}

func createForDrill(t *testing.T, nodes []serverenv.Node) brokerrun.Destinations {
	conn, err := amqp.Dial(urlOf(nodes[0].Host))
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	// The reference names two ways to keep the order of a key. A classic queue has no replicas.
	ordered := amqp.Table{amqp.SingleActiveConsumerArg: true}
	if len(nodes) > 1 {
		ordered = quorum(amqp.SingleActiveConsumerArg, true, "x-delivery-limit", -1)
	}
	ordered["x-dead-letter-exchange"], ordered["x-dead-letter-routing-key"] = "", "orders.dead"
	for queue, arguments := range map[string]amqp.Table{brokerrun.Shipping: ordered, brokerrun.Billing: quorum(), "orders.dead": quorum()} {
		_, err := ch.QueueDeclare(queue, true, false, false, false, arguments)
		require.NoError(t, err)
	}
	require.NoError(t, ch.ExchangeDeclare("orders", amqp.ExchangeFanout, true, false, false, false, nil))
	require.NoError(t, ch.QueueBind(brokerrun.Shipping, "", "orders", false, nil))
	require.NoError(t, ch.QueueBind(brokerrun.Billing, "", "orders", false, nil))

	return brokerrun.Destinations{
		Leader: func(ctx context.Context) (string, error) {
			if len(nodes) == 1 {
				return nodes[0].Host, nil
			}
			queues, err := listQueues(ctx, nodes[0], "leader", "online")
			for _, q := range queues {
				if len(q.Online) != len(nodes) {
					return "", fmt.Errorf("%s has the members %v online", q.Name, q.Online)
				}
			}
			port := strings.TrimSuffix(strings.TrimPrefix(queues[brokerrun.Shipping].Leader, "node"), "@localhost")
			return "127.0.0.1:" + port, err
		},
		Backlog: func(ctx context.Context) (int, error) {
			queues, err := listQueues(ctx, nodes[0], "messages")
			return queues[brokerrun.Shipping].Messages + queues[brokerrun.Billing].Messages, err
		},
		DeadLetters: func(ctx context.Context) (int, error) {
			queues, err := listQueues(ctx, nodes[0], "messages")
			return queues["orders.dead"].Messages, err
		},
	}
}

// A listedQueue is a row of rabbitmqctl list_queues.
type listedQueue struct {
	Name     string
	Messages int // with those in flight
	Leader   string
	Online   []string
}

// listQueues returns the three queues of the drill by their names.
func listQueues(ctx context.Context, node serverenv.Node, columns ...string) (map[string]listedQueue, error) {
	listing, err := node.Admin(ctx, append([]string{"list_queues", "--quiet", "--formatter", "json", "name"}, columns...)...)
	if err != nil {
		return nil, err
	}
	var rows []listedQueue
	if err := json.Unmarshal([]byte(listing), &rows); err != nil {
		return nil, fmt.Errorf("%w: %s", err, listing)
	}
	if len(rows) != 3 {
		return nil, fmt.Errorf("a queue is missing: %s", listing)
	}
	queues := map[string]listedQueue{}
	for _, row := range rows {
		queues[row.Name] = row
	}
	return queues, nil
}
