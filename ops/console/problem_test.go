package console_test

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/storetest/netfault"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestBadLinksGetAHelpfulPage(t *testing.T) {
	ann := newClient(t, memory.New(), "ann")
	for _, c := range []struct {
		link   string
		status int
		text   string
	}{
		{"?page=nowhere", 404, "There is no such page"},
		{"?file=../console.go", 404, "There is no such page"},
		{"?page=story&subject=owner/order-9", 404, "A retention policy may have deleted it"},
		{"?page=action&action=retry&subject=job/123", 404, "There is no such record"},
		{"?page=story", 400, "subject is not a kind with its names"},
		{"?page=story&subject=owner/%2500", 400, "NUL"},
		{"?page=list&kind=cats", 400, "kind is none of"},
		{"?page=list&kind=job&after=cut", 400, "The link is not valid"},
		{"?page=audit&after=cut", 400, "The link is not valid"},
		{"?page=bulk&kind=delivery&action=found", 400, "no such action"},
		{"?page=bulk&kind=job&action=retry", 200, "There is nothing to do"},
		{"?page=overview&kind=relay&name=mail&from=-1", 200, "There is nothing with this name now"},
		{"?page=search&q=" + strings.Repeat("x", 600), 200, "Nothing is called"},
		{"?page=search&q=%ff%00", 200, `Nothing is called \xff\x00`},
		{"?page=search", 200, "Type an id"},
	} {
		p := ann.get(c.link)
		assert.Equal(t, c.status, p.status, c.link)
		assert.Contains(t, p.text(), c.text, c.link)
	}
}

// awayStore fails in the first read of the pages about jobs.
type awayStore struct {
	store.Wrapper
	fail func(context.Context) error
}

func (s awayStore) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	return nil, s.fail(ctx)
}

func TestErrorOfTheDatabaseIsOnlyLogged(t *testing.T) {
	var log strings.Builder
	db := awayStore{store.Wrap(memory.New()), func(context.Context) error { return errors.New("dial postgres://shop:hunter2@db") }}
	ann := newClient(t, db, "ann")
	ann.handler = newConsole(t, db, console.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	p := ann.get("")
	assert.Equal(t, http.StatusServiceUnavailable, p.status)
	assert.Contains(t, p.text(), "The database does not answer")
	assert.NotContains(t, p.html, "hunter2")
	assert.Contains(t, log.String(), "dial postgres")
}

func TestSilentDatabaseCostsThreeSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := awayStore{store.Wrap(memory.New()), func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}}
		handler, err := console.New(db, console.Options{
			Logger:       slog.New(slog.DiscardHandler),
			Authenticate: func(*http.Request) (console.Operator, error) { return operators["ann"], nil },
		})
		require.NoError(t, err)
		start := time.Now()
		p := client{t: t, handler: handler, base: "http://shop.example/"}.get("")
		assert.Equal(t, 3*time.Second, time.Since(start))
		assert.Contains(t, p.text(), "raise Options.Timeout")
	})
}

func TestPagesWhilePostgresIsAway(t *testing.T) {
	address, err := url.Parse(serverenv.Postgres.Address(t))
	require.NoError(t, err)
	proxy, err := netfault.Listen(address.Host)
	require.NoError(t, err)
	defer proxy.Close()
	address.Host = proxy.Addr()
	schema := "console_" + strings.ToLower(rand.Text())
	db, err := postgres.Open(t.Context(), address.String(), &postgres.Options{Schema: schema})
	require.NoError(t, err)
	defer db.Close()

	patient := newClient(t, db, "ann")
	hasty := patient
	hasty.handler = newConsole(t, db, console.Options{Timeout: 50 * time.Millisecond})
	for _, setAway := range []func(bool){proxy.Refuse, proxy.Silence} {
		setAway(true)
		proxy.Cut()
		for _, link := range []string{"", "?page=list", "?page=search&q=a", "?page=story&subject=owner/a", "?page=audit", "?page=processes", "?page=storage", "?page=bulk&kind=job&action=retry"} {
			p := hasty.get(link)
			assert.Equal(t, http.StatusServiceUnavailable, p.status, link)
			assert.Contains(t, p.text(), "The database does not answer", link)
		}
		setAway(false)
		proxy.Cut()
	}
	require.Eventually(t, func() bool { return patient.get("").status == http.StatusOK }, time.Minute, 10*time.Millisecond)
	_, err = db.Pool().Exec(t.Context(), "DROP SCHEMA "+schema+" CASCADE")
	require.NoError(t, err)
}
