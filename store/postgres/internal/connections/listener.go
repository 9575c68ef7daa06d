package connections

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/backend/pgconfig"
	"github.com/countersign/countersign/internal/runner"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"github.com/jackc/pgx/v5/pgxpool"
)

// How long the listener waits before it connects again: doubling, with each failure.
const (
	firstReconnect   = 500 * time.Millisecond
	longestReconnect = 30 * time.Second
)

// probeAgainAfter is how long the listener leaves a pooler alone through which it can't hear.
const probeAgainAfter = 10 * time.Minute

// A Subscription is one store's interest in a channel.
type Subscription struct {
	Channel   string
	Heard     func(payload string) // must not block
	IsHearing atomic.Bool          // the server sends the channel's notices; changed under listener.mu
}

// A Listener hears the notices of other processes for all stores of a pool. It has one connection
// beside the pool while it has subscriptions. Nothing depends on it: who waits looks from time to
// time anyway.
type Listener struct {
	Pool *pgxpool.Pool

	lifecycle sync.Mutex // held by add and remove, so that one run ends before the next begins
	stop      func()     // ends run and waits for it; nil without subscriptions

	mu        sync.Mutex
	channels  map[string][]*Subscription // no slice is empty, or changed in place
	interrupt context.CancelFunc         // makes the connection catch up with channels

	hangUp atomic.Pointer[context.CancelFunc] // ends the current connection
}

// Add does not wait for the server.
func (l *Listener) Add(sub *Subscription) {
	l.lifecycle.Lock()
	defer l.lifecycle.Unlock()
	l.change(func() {
		l.channels[sub.Channel] = append(slices.Clip(l.channels[sub.Channel]), sub)
	})
	if l.stop != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { l.run(ctx) })
	l.stop = func() {
		cancel()
		running.Wait()
	}
}

// Remove closes the connection if the subscription is the last.
func (l *Listener) Remove(sub *Subscription) {
	l.lifecycle.Lock()
	defer l.lifecycle.Unlock()
	var isLast bool
	l.change(func() {
		sub.IsHearing.Store(false)
		others := slices.DeleteFunc(slices.Clone(l.channels[sub.Channel]), func(s *Subscription) bool { return s == sub })
		l.channels[sub.Channel] = others
		if len(others) == 0 {
			delete(l.channels, sub.Channel)
		}
		isLast = len(l.channels) == 0
	})
	if isLast {
		l.stop()
		l.stop = nil
	}
}

// change calls edit, which may change l.channels, and tells the connection.
func (l *Listener) change(edit func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.channels == nil {
		l.channels = map[string][]*Subscription{}
	}
	edit()
	if l.interrupt != nil {
		l.interrupt()
	}
}

// Reconnect makes the listener leave its server.
func (l *Listener) Reconnect() {
	if hangUp := l.hangUp.Load(); hangUp != nil {
		(*hangUp)()
	}
}

// run listens until ctx ends.
func (l *Listener) run(ctx context.Context) {
	for delay := firstReconnect; ; delay = min(2*delay, longestReconnect) {
		if l.listen(ctx) {
			delay = firstReconnect
		}
		if runner.Sleep(ctx, delay/2+rand.N(delay/2)) != nil {
			return
		}
	}
}

// listen listens until that fails, and reports whether it has worked before.
func (l *Listener) listen(ctx context.Context) (worked bool) {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	l.hangUp.Store(&hangUp)
	conn, err := connectBeside(ctx, l.Pool)
	if err != nil {
		return false
	}
	hears, err := canListen(ctx, conn, l.Pool)
	if !hears {
		closeBeside(conn)
		if err == nil {
			_ = runner.Sleep(ctx, probeAgainAfter) // run notices the end of its context
		}
		return false
	}
	defer closeBeside(conn)
	defer l.stopHearing()
	var listened map[string][]*Subscription
	for ctx.Err() == nil {
		wanted, unchanged := l.watchChannels(ctx)
		if changeChannels(ctx, conn, listened, wanted) != nil {
			break
		}
		listened = wanted
		worked = true
		l.startHearing(listened)
		if l.deliver(unchanged, conn) != nil {
			break
		}
	}
	return worked
}

// watchChannels returns a copy of l.channels, and a context that ends when they change.
func (l *Listener) watchChannels(ctx context.Context) (map[string][]*Subscription, context.Context) {
	l.mu.Lock()
	defer l.mu.Unlock()
	unchanged, interrupt := context.WithCancel(ctx)
	l.interrupt = interrupt
	return maps.Clone(l.channels), unchanged
}

// changeChannels makes the connection listen on the wanted channels, in one round trip. The text
// always begins with LISTEN, by which operators find the connection in pg_stat_activity.
func changeChannels(ctx context.Context, conn *pgx.Conn, listened, wanted map[string][]*Subscription) error {
	var statements []string
	for name := range wanted {
		if listened[name] == nil || len(statements) == 0 {
			statements = append(statements, "LISTEN "+name)
		}
	}
	if len(statements) == 0 {
		return nil // the connection is about to be closed
	}
	for name := range listened {
		if wanted[name] == nil {
			statements = append(statements, "UNLISTEN "+name)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, pgconfig.ConnectTimeout)
	defer cancel()
	_, err := conn.Exec(ctx, strings.Join(statements, "; "))
	return err
}

// startHearing wakes the stores whose channels the connection has just begun to hear for them. Nobody
// has told them of what came before.
func (l *Listener) startHearing(listened map[string][]*Subscription) {
	var started []*Subscription
	l.mu.Lock()
	for name := range listened {
		for _, sub := range l.channels[name] {
			if !sub.IsHearing.Load() {
				sub.IsHearing.Store(true)
				started = append(started, sub)
			}
		}
	}
	l.mu.Unlock()
	for _, sub := range started {
		sub.Heard("")
	}
}

func (l *Listener) stopHearing() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, subs := range l.channels {
		for _, sub := range subs {
			sub.IsHearing.Store(false)
		}
	}
}

// deliver passes each notice to the stores of its channel. It returns nil when ctx has ended.
func (l *Listener) deliver(ctx context.Context, conn *pgx.Conn) error {
	for ctx.Err() == nil {
		notice, err := conn.WaitForNotification(ctx)
		if notice != nil {
			for _, sub := range l.subscriptionsOf(notice.Channel) {
				sub.Heard(notice.Payload)
			}
		}
		if err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}

func (l *Listener) subscriptionsOf(channel string) []*Subscription {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.channels[channel]
}

// connectBeside opens a connection as the pool does.
func connectBeside(ctx context.Context, pool *pgxpool.Pool) (*pgx.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, pgconfig.ConnectTimeout)
	defer cancel()
	config := pool.Config()
	pgconfig.ConfigureFailover(config)
	if config.BeforeConnect != nil {
		if err := config.BeforeConnect(ctx, config.ConnConfig); err != nil {
			return nil, err
		}
	}
	config.ConnConfig.OnNotification = nil // the user's hook would take our notifications
	// A wait is interrupted whenever a store comes or goes. The user's handler may send cancel requests.
	config.ConnConfig.BuildContextWatcherHandler = func(conn *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.DeadlineContextWatcherHandler{Conn: conn.Conn()}
	}
	return pgx.ConnectConfig(ctx, config.ConnConfig)
}

func closeBeside(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx)
}
