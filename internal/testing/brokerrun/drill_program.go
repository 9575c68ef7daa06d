package brokerrun

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/require"
)

// The environment of a process of the drill's service.
const (
	roleVariable  = "BROKERRUN_ROLE"
	dsnVariable   = "BROKERRUN_DSN"
	hostsVariable = "BROKERRUN_HOSTS" // of the broker, with commas between them

	attemptsVariable = "BROKERRUN_ATTEMPTS"

	addressDescriptor = 3 // a pipe, to which the process writes the address of its HTTP server
)

const (
	kindPlaced    = "orders.placed"
	kindCancelled = "orders.cancelled"

	// The guide's attempts last for hours, so the last deployment lowers the limit for the messages that always fail.
	attemptLimitOfGuide = 20
	lowAttemptLimit     = 3
	// alarmAge is the limit of the route /alerts/early. The default of ten minutes outlasts each fault.
	alarmAge = 10 * time.Second
	// handlerTime keeps each transaction open for a while, so that a fault meets some.
	handlerTime = 10 * time.Millisecond
)

// An order is the payload of a message.
type order struct {
	Number  int    // counts the messages of a key
	FailsIn string `json:",omitempty"` // the consumer whose handler always fails
	Padding []byte `json:",omitempty"`

	// These say what the handlers do while the drill holds its lock: see [books.lock].
	FailsAtLock bool `json:",omitempty"`
	WaitsAtLock bool `json:",omitempty"`
}

// runService is one process of the service that the guide teaches. It returns after SIGTERM.
func runService(t *testing.T, d Drill, role string) {
	t.Helper()
	go exitWithParent()
	ctx, stop := signal.NotifyContext(t.Context(), syscall.SIGTERM)
	defer stop()
	logger := slog.New(slog.NewTextHandler(os.Stderr, nil))
	slog.SetDefault(logger)
	db, err := postgres.Open(ctx, os.Getenv(dsnVariable), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	clients := d.Connect(t, strings.Split(os.Getenv(hostsVariable), ","))

	attemptLimit, err := strconv.Atoi(os.Getenv(attemptsVariable))
	require.NoError(t, err)

	service := app.New(db, app.Options{Role: app.Role(role), Publisher: clients.Publisher, Keep: 30 * 24 * time.Hour, Logger: logger})
	for _, consumer := range consumers {
		service.Add(func(ctx context.Context) error {
			return clients.WithSource(ctx, consumer, func(source ack.Source) error {
				return ack.Once(ctx, source, db, consumer, handleOrder(consumer), ack.Options{AttemptLimit: attemptLimit, StoreErrorText: true})
			})
		})
	}
	mux := http.NewServeMux()
	mux.Handle("POST /orders", takeOrders(db))
	mux.Handle("GET /alerts", service.Alerts(observe.Limits{}))
	mux.Handle("GET /alerts/early", service.Alerts(observe.Limits{Age: alarmAge, Stuck: true}))
	service.Serve(&http.Server{Addr: "127.0.0.1:0", Handler: mux, BaseContext: reportAddress})
	require.NoError(t, service.Run(ctx))
}

// reportAddress tells the drill that the process has started, and where it listens.
func reportAddress(listener net.Listener) context.Context {
	pipe := os.NewFile(addressDescriptor, "address")
	fmt.Fprintln(pipe, listener.Addr())
	_ = pipe.Close()
	return context.Background()
}

// takeOrders sends the messages of a request in one transaction. They have ids, so the client can repeat a request.
func takeOrders(db *postgres.Store) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var sent []relay.Message
		err := json.NewDecoder(r.Body).Decode(&sent)
		if err == nil {
			err = db.InTx(r.Context(), func(ctx context.Context, tx *postgres.Tx) error { return relay.Send(ctx, tx, sent...) })
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	}
}

func handleOrder(consumer string) func(context.Context, *postgres.Tx, ack.Message) (struct{}, error) {
	return func(ctx context.Context, tx *postgres.Tx, m ack.Message) (struct{}, error) {
		var o order
		if err := json.Unmarshal(m.Payload, &o); err != nil {
			return struct{}{}, err
		}
		if _, err := tx.PGX.Exec(ctx, insertEntry, consumer, m.OrderKey, o.Number, m.Kind, os.Getpid()); err != nil {
			return struct{}{}, err
		}
		time.Sleep(handlerTime)
		if err := passLock(ctx, tx, o); err != nil {
			return struct{}{}, err
		}
		if o.FailsIn == consumer { // after the insert, which must be rolled back
			return struct{}{}, ack.Safe(errors.New("this order always fails"))
		}
		return struct{}{}, nil
	}
}

// passLock fails or waits while the drill holds its lock, if the order says so.
func passLock(ctx context.Context, tx *postgres.Tx, o order) error {
	switch {
	case o.WaitsAtLock:
		_, err := tx.PGX.Exec(ctx, waitAtLock)
		return err
	case o.FailsAtLock:
		var hasPassed bool
		if err := tx.PGX.QueryRow(ctx, tryLock).Scan(&hasPassed); err != nil || hasPassed {
			return err
		}
		return ack.Safe(errors.New("this order fails for now"))
	}
	return nil
}
