package kafka_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestDrill(t *testing.T) {
	brokerrun.RunDrill(t, brokerrun.Drill{
		Server: "kafka", OrdersByDefault: true, Create: createForDrill, Connect: connectForDrill,
	})
}

func connectForDrill(t *testing.T, hosts []string) brokerrun.Clients {
	c := &cluster{seeds: hosts}
	return brokerrun.Clients{
		Publisher: kafka.New(c.client(t), toTopic("orders")),
		WithSource: func(_ context.Context, group string, consume func(ack.Source) error) error {
			client, err := kgo.NewClient(c.optionsWith(consumerOptions(group, "orders"))...)
			if err != nil {
				return err
			}
			defer client.Close()
			return consume(kafka.Source(client, kafka.SourceOptions{}))
		},
	}
}

func createForDrill(t *testing.T, nodes []serverenv.Node) brokerrun.Destinations {
	c := &cluster{seeds: brokerrun.Hosts(nodes)}
	admin := kadm.NewClient(c.client(t, kgo.MetadataMinAge(100*time.Millisecond)))
	create := func(name string, partitions int32) {
		require.EventuallyWithT(t, func(collect *assert.CollectT) { // a node may not have joined yet
			_, err := admin.CreateTopic(t.Context(), partitions, int16(len(nodes)), nil, name)
			if !errors.Is(err, kerr.TopicAlreadyExists) {
				require.NoError(collect, err)
			}
		}, patience, 100*time.Millisecond)
	}
	create("orders", 6)

	return brokerrun.Destinations{
		Leader: func(ctx context.Context) (string, error) { return findLeader(ctx, admin, len(nodes)) },
		Backlog: func(ctx context.Context) (int, error) {
			shipping, shippingErr := lagOf(ctx, admin, brokerrun.Shipping, "orders")
			billing, billingErr := lagOf(ctx, admin, brokerrun.Billing, "orders")
			return shipping + billing, errors.Join(shippingErr, billingErr)
		},
	}
}

// findLeader returns the coordinator of the consumer groups. Kafka spreads the partitions, so it leads some too.
func findLeader(ctx context.Context, admin *kadm.Client, replicas int) (string, error) {
	coordinator := admin.FindGroupCoordinators(ctx, brokerrun.Shipping)[brokerrun.Shipping]
	if coordinator.Err != nil {
		return "", coordinator.Err
	}
	topics, err := admin.ListTopicsWithInternal(ctx)
	if err != nil {
		return "", err
	}
	leadsOrders := false
	topics.EachPartition(func(p kadm.PartitionDetail) {
		if len(p.ISR) != replicas {
			err = fmt.Errorf("partition %d of %s has the replicas %v in sync", p.Partition, p.Topic, p.ISR)
		}
		leadsOrders = leadsOrders || p.Topic == "orders" && p.Leader == coordinator.NodeID
	})
	if err == nil && !leadsOrders {
		err = errors.New("the coordinator leads no partition")
	}
	return net.JoinHostPort(coordinator.Host, fmt.Sprint(coordinator.Port)), err
}
