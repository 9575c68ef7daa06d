package natsjetstream_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDrill(t *testing.T) {
	brokerrun.RunDrill(t, brokerrun.Drill{Server: "nats", Create: createForDrill, Connect: connectForDrill})
}

// connectForDrill has the options of the guide. DontRandomize lets the drill choose the node.
func connectForDrill(t *testing.T, hosts []string) brokerrun.Clients {
	nc, err := nats.Connect(strings.Join(hosts, ","), nats.MaxReconnects(-1), nats.PingInterval(5*time.Second), nats.DontRandomize())
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	require.NoError(t, err)
	// The guide's program ends if it starts during an election, and its orchestrator starts it again. This one waits.
	consumers := map[string]jetstream.Consumer{}
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		for _, name := range []string{brokerrun.Shipping, brokerrun.Billing} {
			consumer, err := js.Consumer(t.Context(), "orders", name)
			require.NoError(c, err)
			consumers[name] = consumer
		}
	}, patience, 100*time.Millisecond)
	return brokerrun.Clients{
		Publisher: natsjetstream.New(js, natsjetstream.Options{}),
		WithSource: func(_ context.Context, name string, consume func(ack.Source) error) error {
			return consume(natsjetstream.Source(consumers[name], natsjetstream.SourceOptions{JetStream: js}))
		},
	}
}

func createForDrill(t *testing.T, nodes []serverenv.Node) brokerrun.Destinations {
	js := dial(t, strings.Join(brokerrun.Hosts(nodes), ","))
	require.EventuallyWithT(t, func(c *assert.CollectT) { // a new cluster must elect its leader first
		ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
		defer cancel()
		stream, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}, Replicas: len(nodes)})
		require.NoError(c, err)
		_, err = stream.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: brokerrun.Shipping, MaxAckPending: 1})
		require.NoError(c, err)
		_, err = stream.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: brokerrun.Billing})
		require.NoError(c, err)
	}, patience, 100*time.Millisecond)

	return brokerrun.Destinations{
		Leader: func(ctx context.Context) (string, error) {
			if len(nodes) == 1 {
				return nodes[0].Host, nil
			}
			port, err := gatherLeaders(ctx, js, len(nodes))
			return "127.0.0.1:" + port, err
		},
		Backlog: func(ctx context.Context) (int, error) {
			infos, err := describeConsumers(ctx, js)
			backlog := 0
			for _, info := range infos {
				backlog += info.NumAckPending + int(info.NumPending) //nolint:gosec // it is small
			}
			return backlog, err
		},
	}
}

// requestTimeout is short, because a cluster doesn't answer the requests that it gets during an election.
const requestTimeout = 5 * time.Second

func describeConsumers(ctx context.Context, js jetstream.JetStream) ([]*jetstream.ConsumerInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var infos []*jetstream.ConsumerInfo
	for _, name := range []string{brokerrun.Shipping, brokerrun.Billing} {
		consumer, err := js.Consumer(ctx, "orders", name)
		if err != nil {
			return nil, err
		}
		infos = append(infos, consumer.CachedInfo())
	}
	return infos, nil
}

// gatherLeaders returns the name of the server that leads the stream and both consumers. Each of them elects a leader
// of its own. If these differ, gatherLeaders moves one, and returns an error.
func gatherLeaders(ctx context.Context, js jetstream.JetStream, replicas int) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	stream, err := js.Stream(ctx, "orders")
	if err != nil {
		return "", err
	}
	cluster := stream.CachedInfo().Cluster
	if err := checkReplicas(cluster, replicas); err != nil {
		return "", err
	}
	infos, err := describeConsumers(ctx, js)
	if err != nil {
		return "", err
	}
	for _, info := range infos {
		if err := checkReplicas(info.Cluster, replicas); err != nil {
			return "", err
		}
		if info.Cluster.Leader != cluster.Leader {
			request := fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, cluster.Leader)
			_, err := js.Conn().RequestWithContext(ctx, "$JS.API.CONSUMER.LEADER.STEPDOWN.orders."+info.Name, request)
			return "", errors.Join(fmt.Errorf("%s has another leader than its stream", info.Name), err)
		}
	}
	return cluster.Leader, nil
}

func checkReplicas(cluster *jetstream.ClusterInfo, replicas int) error {
	if cluster == nil || cluster.Leader == "" || len(cluster.Replicas) != replicas-1 {
		return fmt.Errorf("the leader or a replica is missing: %+v", cluster)
	}
	for _, replica := range cluster.Replicas {
		if !replica.Current {
			return fmt.Errorf("the replica %s is behind", replica.Name)
		}
	}
	return nil
}
