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

// These bound the listener's delay before it connects again. The delay doubles with each failure.
const (
	minReconnectDelay = 500 * time.Millisecond
	maxReconnectDelay = 30 * time.Second
)

// probeAgainAfter is how long the listener waits before it connects again, after it has found that a connection pooler
// such as PgBouncer delivers no notifications.
const probeAgainAfter = 10 * time.Minute

// A Subscription passes the notifications of one Postgres NOTIFY channel to one store.
type Subscription struct {
	Channel     string
	OnNotify    func(payload string) // is called for each notification, and must not block
	IsListening atomic.Bool          // true while LISTEN is active for Channel; changed under Listener.mu
}

// A Listener receives the Postgres notifications of other processes for all stores of a pool. While it has
// subscriptions, it keeps one connection outside of the pool. No guarantee depends on the listener, because whoever
// waits for a notification also polls.
type Listener struct {
	Pool *pgxpool.Pool

	lifecycle sync.Mutex // held by Add and Remove, so that one listening goroutine ends before the next begins
	stop      func()     // ends the listening goroutine and waits for it; nil without subscriptions

	mu sync.Mutex
	// channels has the subscriptions by channel name. Its slices are never empty. They are replaced and never modified,
	// so they can be read after mu is released.
	channels  map[string][]*Subscription
	interrupt context.CancelFunc // wakes the listening goroutine after the channels map has changed

	disconnect atomic.Pointer[context.CancelFunc] // ends the current connection
}

// Add registers a subscription, and starts the listener if it is the first. It does not wait for the server:
// sub.IsListening says when notifications arrive.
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

// Remove ends a subscription. If that was the last one, it stops the listener and closes its connection.
func (l *Listener) Remove(sub *Subscription) {
	l.lifecycle.Lock()
	defer l.lifecycle.Unlock()
	var isLast bool
	l.change(func() {
		sub.IsListening.Store(false)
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

// change calls edit under l.mu to change l.channels. It then wakes the listening goroutine, which sends LISTEN and
// UNLISTEN to match.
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

// Reconnect closes the listener's connection, so that it connects again. Call it after a failover.
func (l *Listener) Reconnect() {
	if disconnect := l.disconnect.Load(); disconnect != nil {
		(*disconnect)()
	}
}

// run keeps a connection listening until ctx ends. It reconnects after a failure, with a growing delay.
func (l *Listener) run(ctx context.Context) {
	for delay := minReconnectDelay; ; delay = min(2*delay, maxReconnectDelay) {
		if l.listen(ctx) {
			delay = minReconnectDelay
		}
		if runner.Sleep(ctx, delay/2+rand.N(delay/2)) != nil {
			return
		}
	}
}

// listen opens a connection, and delivers its notifications until it fails or ctx ends. worked reports whether LISTEN
// has succeeded on it.
func (l *Listener) listen(ctx context.Context) (worked bool) {
	ctx, disconnect := context.WithCancel(ctx)
	defer disconnect()
	l.disconnect.Store(&disconnect)
	conn, err := connectOutsidePool(ctx, l.Pool)
	if err != nil {
		return false
	}
	hears, err := canListen(ctx, conn, l.Pool)
	if !hears {
		closeWithTimeout(conn)
		if err == nil {
			_ = runner.Sleep(ctx, probeAgainAfter) // if ctx ends during the sleep, Listener.run notices that
		}
		return false
	}
	defer closeWithTimeout(conn)
	defer l.markNotListening()
	var listened map[string][]*Subscription
	for ctx.Err() == nil {
		wanted, unchanged := l.watchChannels(ctx)
		if changeChannels(ctx, conn, listened, wanted) != nil {
			break
		}
		listened = wanted
		worked = true
		l.markListening(listened)
		if l.deliver(unchanged, conn) != nil {
			break
		}
	}
	return worked
}

// watchChannels returns a copy of l.channels, and a context that ends when a subscription is added or removed.
func (l *Listener) watchChannels(ctx context.Context) (map[string][]*Subscription, context.Context) {
	l.mu.Lock()
	defer l.mu.Unlock()
	unchanged, interrupt := context.WithCancel(ctx)
	l.interrupt = interrupt
	return maps.Clone(l.channels), unchanged
}

// changeChannels sends LISTEN and UNLISTEN in one round trip, to switch conn from the channels in listened to those in
// wanted. The SQL always begins with LISTEN, so that operators can find the connection in pg_stat_activity.
func changeChannels(ctx context.Context, conn *pgx.Conn, listened, wanted map[string][]*Subscription) error {
	var statements []string
	for name := range wanted {
		if listened[name] == nil || len(statements) == 0 {
			statements = append(statements, "LISTEN "+name)
		}
	}
	if len(statements) == 0 {
		return nil // no subscription is left, so the connection is about to be closed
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

// markListening sets IsListening for the subscriptions of the channels in listened. It calls OnNotify with an empty
// payload for each subscription that was not listening before, because that one may have missed notifications.
func (l *Listener) markListening(listened map[string][]*Subscription) {
	var started []*Subscription
	l.mu.Lock()
	for name := range listened {
		for _, sub := range l.channels[name] {
			if !sub.IsListening.Load() {
				sub.IsListening.Store(true)
				started = append(started, sub)
			}
		}
	}
	l.mu.Unlock()
	for _, sub := range started {
		sub.OnNotify("")
	}
}

// markNotListening clears IsListening for all subscriptions, so that their stores poll more often.
func (l *Listener) markNotListening() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, subs := range l.channels {
		for _, sub := range subs {
			sub.IsListening.Store(false)
		}
	}
}

// deliver passes each notification to the subscriptions of its channel. It returns nil when ctx ends, or else the
// connection's error.
func (l *Listener) deliver(ctx context.Context, conn *pgx.Conn) error {
	for ctx.Err() == nil {
		notification, err := conn.WaitForNotification(ctx)
		if notification != nil {
			for _, sub := range l.subscriptionsOf(notification.Channel) {
				sub.OnNotify(notification.Payload)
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

// connectOutsidePool opens a connection with the pool's configuration and its BeforeConnect hook. It does not count
// against the pool's size.
func connectOutsidePool(ctx context.Context, pool *pgxpool.Pool) (*pgx.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, pgconfig.ConnectTimeout)
	defer cancel()
	config := pool.Config()
	pgconfig.ConfigureFailover(config)
	if config.BeforeConnect != nil {
		if err := config.BeforeConnect(ctx, config.ConnConfig); err != nil {
			return nil, err
		}
	}
	config.ConnConfig.OnNotification = nil // the user's hook would consume the library's notifications
	// Interrupt this connection with a socket deadline when its context is cancelled. The listener cancels that context
	// whenever a subscription is added or removed. The user's pgx configuration might send the server a cancel request
	// each time.
	config.ConnConfig.BuildContextWatcherHandler = func(conn *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.DeadlineContextWatcherHandler{Conn: conn.Conn()}
	}
	return pgx.ConnectConfig(ctx, config.ConnConfig)
}

func closeWithTimeout(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx)
}
