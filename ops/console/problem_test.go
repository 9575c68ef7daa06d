package console_test

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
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

// An awayDriver fails each read of the store while away is set.
type awayDriver struct {
	driver.Driver
	away *atomic.Pointer[func(context.Context) error]
}

func (d awayDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	if fail := d.away.Load(); fail != nil {
		return (*fail)(ctx)
	}
	return d.Driver.Read(ctx, reads...)
}

func TestPagesWhileTheDatabaseIsAway(t *testing.T) {
	refuse := func(context.Context) error { return &store.UnavailableError{Reason: "the connection is refused"} }
	keepSilent := func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		var away atomic.Pointer[func(context.Context) error]
		ann := newClient(t, engine.New(awayDriver{engine.DriverOf(db.Store), &away}, engine.Options{}), "ann")
		for _, fail := range []func(context.Context) error{refuse, keepSilent} {
			away.Store(&fail)
			for _, link := range []string{"", "?page=list", "?page=search&q=a", "?page=story&subject=owner/a", "?page=audit", "?page=processes", "?page=storage", "?page=bulk&kind=job&action=retry"} {
				p := ann.get(link)
				assert.Equal(t, http.StatusServiceUnavailable, p.status, link)
				assert.Contains(t, p.text(), "The database does not answer", link)
			}
		}
		away.Store(nil)
		assert.Equal(t, http.StatusOK, ann.get("").status)
	})
}
