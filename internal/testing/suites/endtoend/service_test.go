package endtoend

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"sync"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/store/postgres"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The variables that make the test program a service.
const (
	databaseVariable = "COUNTERSIGN_TEST_SERVICE_DSN"
	brokerVariable   = "COUNTERSIGN_TEST_SERVICE_NATS"
)

const concurrency = 4 // of one service

func TestMain(m *testing.M) {
	if dsn := os.Getenv(databaseVariable); dsn != "" {
		fmt.Fprintln(os.Stderr, "the service has ended:", serve(context.Background(), dsn, os.Getenv(brokerVariable)))
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// serve handles orders until the process is killed.
func serve(ctx context.Context, dsn, brokerURL string) error {
	db, err := postgres.Open(ctx, dsn, nil)
	if err != nil {
		return err
	}
	appDB, err := sql.Open("pgx", dsn)
	if err != nil {
		return err
	}
	appDB.SetMaxIdleConns(concurrency)
	conn, err := nats.Connect(brokerURL)
	if err != nil {
		return err
	}
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	consumer, err := js.Consumer(ctx, streamName, consumerName)
	if err != nil {
		return err
	}
	source := natsjetstream.Source(consumer, natsjetstream.SourceOptions{})
	return ack.Once(ctx, source, db.OnSQL(appDB), "reserve-stock", placeOrder, ack.Options{Concurrency: concurrency, Logger: slog.New(slog.DiscardHandler)})
}

func placeOrder(ctx context.Context, tx *postgres.SQLTx, m ack.Message) (string, error) {
	id := string(m.Payload)
	if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders VALUES ($1)", id); err != nil {
		return "", err
	}
	return id, tx.Record(ctx, "send-invoice", id, id)
}

// startService starts a process that runs serve. It ends as by kill -9, at the latest with the test.
func startService(t *testing.T, dsn, brokerURL string) (kill func()) {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), databaseVariable+"="+dsn, brokerVariable+"="+brokerURL)
	cmd.Stderr = os.Stderr
	require.NoError(t, cmd.Start())
	kill = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		assert.EqualError(t, cmd.Wait(), "signal: killed", "the service has ended by itself")
	})
	t.Cleanup(kill)
	return kill
}
