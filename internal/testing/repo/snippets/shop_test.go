package snippets_test

import (
	"context"
	"database/sql"
	"log"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// hangGuard ends a test whose runner never does what the test waits for.
const hangGuard = 5 * time.Minute

const stockTable = "CREATE TABLE stock (item TEXT, quantity INTEGER); INSERT INTO stock VALUES ('book', 10)"

// openShop returns a new SQLite store with these tables of the application.
func openShop(t *testing.T, tables ...string) *sqlite.Store {
	t.Helper()
	db := sqlitetest.New(t).Open()
	for _, table := range tables {
		_, err := db.DB().ExecContext(t.Context(), table)
		require.NoError(t, err)
	}
	return db
}

func queryNumber(t *testing.T, db *sql.DB, query string) int {
	t.Helper()
	var n int
	require.NoError(t, db.QueryRowContext(t.Context(), query).Scan(&n))
	return n
}

// newRunContext returns a context for a runner. The test stops it when it has seen the result.
func newRunContext(t *testing.T) (ctx context.Context, stop func()) {
	ctx, stop = context.WithTimeout(t.Context(), hangGuard)
	t.Cleanup(stop)
	return ctx, stop
}

// newContextUntil returns a context for a runner that ends when wait has returned.
func newContextUntil(t *testing.T, wait func(context.Context) error) context.Context {
	ctx, stop := newRunContext(t)
	var waiting sync.WaitGroup
	waiting.Go(func() {
		defer stop()
		assert.NoError(t, wait(ctx))
	})
	t.Cleanup(waiting.Wait)
	return ctx
}

// logOf returns what do has written to the standard log.
func logOf(do func()) string {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	do()
	return logged.String()
}

// A brokerMessage remembers what its consumer has told the broker.
type brokerMessage struct {
	ID          string
	Body        []byte
	PublishedAt time.Time
	told        string
}

func (m *brokerMessage) Ack()    { m.told = "ack" }
func (m *brokerMessage) Reject() { m.told = "reject" }
func (m *brokerMessage) Retry()  { m.told = "retry" }

// A fakeMailer remembers one mail, and then stops the worker.
type fakeMailer struct {
	stop func()
	key  string
	mail any
}

func (m *fakeMailer) Send(_ context.Context, key string, mail any) error {
	m.key = key
	m.mail = mail
	m.stop()
	return nil
}
