package natsjetstream_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const maxPayload = 2000 // of the server, with the headers

// patience only ends a test that hangs.
const patience = 2 * time.Minute

// startServer starts a server with JetStream in this process. Port -1 is any free port.
func startServer(folder string, port int) *server.Server {
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: port, JetStream: true, StoreDir: folder, MaxPayload: maxPayload, NoLog: true, NoSigs: true})
	if err != nil {
		panic(err)
	}
	s.Start()
	if !s.ReadyForConnections(patience) {
		panic("the server did not start")
	}
	return s
}

func connect(t *testing.T, s *server.Server) (jetstream.JetStream, jetstream.Stream) {
	t.Helper()
	nc, err := nats.Connect(s.ClientURL(), nats.Timeout(patience), nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond))
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	require.NoError(t, err)
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}, MaxMsgSize: maxPayload / 2})
	require.NoError(t, err)
	return js, stream
}

// messages returns what the stream has.
func messages(t *testing.T, stream jetstream.Stream) (all []*jetstream.RawStreamMsg) {
	t.Helper()
	info, err := stream.Info(t.Context())
	require.NoError(t, err)
	for n := range info.State.LastSeq {
		msg, err := stream.GetMsg(t.Context(), n+1)
		require.NoError(t, err)
		all = append(all, msg)
	}
	return all
}

func intent(id, kind, text string) durable.Intent {
	return durable.Intent{ID: id, Kind: kind, Payload: durable.Payload{SchemaVersion: 3, CodecVersion: 1, Bytes: []byte(text)}}
}

// runRelay commits effects, and publishes them until none is pending or parked.
func runRelay(t *testing.T, p relay.Publisher, effects ...durable.Intent) *memory.Store {
	t.Helper()
	db := memory.New()
	_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: "order-42", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(effects[0].Payload), Effects: effects})
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- relay.New(db, p, relay.Options{Timeout: patience, Lease: patience}).Run(ctx) }()
	require.Eventually(t, func() bool {
		img, err := durable.Recover(ctx, db, "order-42")
		page, err2 := db.ListParked(ctx, relay.ListParked{})
		return err == nil && err2 == nil && len(img.Receipts)+len(page.Parked) == len(effects)
	}, patience, 5*time.Millisecond)
	stop()
	require.ErrorIs(t, <-done, context.Canceled)
	return db
}

func TestPublisherKeepsTheOrder(t *testing.T) {
	t.Parallel()
	s := startServer(t.TempDir(), -1)
	defer s.Shutdown()
	js, stream := connect(t, s)
	var effects []durable.Intent
	for i := range 20 {
		effects = append(effects, intent(fmt.Sprintf("effect-%02d", i), "orders.placed", fmt.Sprint(i)))
	}
	var last relay.Publication
	publisher := natsjetstream.New(js, natsjetstream.Options{})
	runRelay(t, relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		last = p
		return publisher.Publish(ctx, p)
	}), effects...)
	require.NoError(t, publisher.Publish(t.Context(), last), "a repetition is removed")
	all := messages(t, stream)
	require.Len(t, all, len(effects))
	for i, msg := range all {
		assert.Equal(t, fmt.Sprint(i), string(msg.Data))
		assert.Equal(t, "orders.placed", msg.Subject)
		assert.Equal(t, effects[i].ID, msg.Header.Get(natsjetstream.HeaderEffect))
	}
	assert.Equal(t, nats.Header{
		"Nats-Msg-Id": {last.ID}, "Countersign-Owner": {"order-42"}, "Countersign-Effect": {"effect-19"},
		"Countersign-Schema-Version": {"3"}, "Countersign-Codec-Version": {"1"},
	}, all[19].Header)
}

func TestPublisherParksWhatNoRetryCanHelp(t *testing.T) {
	t.Parallel()
	s := startServer(t.TempDir(), -1)
	defer s.Shutdown()
	js, stream := connect(t, s)
	subject := func(p relay.Publication) string { return "orders." + p.Effect.Kind }
	db := runRelay(t, natsjetstream.New(js, natsjetstream.Options{Subject: subject}),
		intent("1", "placed", strings.Repeat("x", maxPayload)),   // the server refuses it
		intent("2", "placed", strings.Repeat("x", maxPayload/2)), // the stream refuses it
		intent("3", "a b", ""), intent("4", "*", ""), intent("5", "", ""),
		intent("6", "placed", "good"))
	page, err := db.ListParked(t.Context(), relay.ListParked{})
	require.NoError(t, err)
	var reasons []string
	for _, p := range page.Parked {
		reasons = append(reasons, p.Effect.ID+" "+p.Error)
	}
	assert.Equal(t, []string{
		"1 nats: maximum payload exceeded", "2 nats: nats: API error: code=400 err_code=10054 description=message size exceeds maximum allowed",
		`3 nats: invalid subject name "orders.a b"`, `4 nats: invalid subject name "orders.*"`, `5 nats: invalid subject name "orders."`,
	}, reasons)
	all := messages(t, stream)
	require.Len(t, all, 1)
	assert.Equal(t, "good", string(all[0].Data))
}
