package idempotency

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"reflect"
	"sync/atomic"

	"github.com/countersign/countersign/internal/httpchain"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
)

// Tx returns the transaction of the request whose context is ctx. A *gin.Context will do as well. T is
// the type of the database's transactions, such as *sqlite.Tx, *postgres.Tx, *postgres.SQLTx or *csgorm.Tx, or
// an interface that it implements, such as store.Tx. Use the transaction only until the handler returns.
//
// Tx returns nil if ctx has no transaction: with GET, or if ctx is not derived from the request's. It
// also does if T is another type. Only that is logged.
func Tx[T any](ctx context.Context) (tx T) {
	current := runOf(ctx)
	if current == nil {
		return tx
	}
	tx, ok := current.tx.(T)
	if !ok {
		current.o.logger().WarnContext(ctx, "idempotency: Tx was called with the wrong type",
			"error", fmt.Errorf("the transaction is a %T, not a %v", current.tx, reflect.TypeFor[T]()))
		return tx
	}
	current.isTxTaken.Store(true)
	return tx
}

// Rollback makes the request's transaction roll back when the handler returns, with all that it writes
// before and after the call, whatever [Options].On4xx says. It also makes a response final after a failed statement
// has aborted the transaction, as a unique violation does on Postgres and MongoDB.
//
// Respond with a status from 400 to 499. That response is stored in a second transaction, and every
// retry gets it, unless its status is one of [Options].RetryStatuses. A status below 400 would report a
// success without its rows: then nothing is stored, and the client gets status 500.
//
// On Postgres, tx.PGX.Rollback has the same effect if the handler has not called tx.PGX.Commit before, and
// writes a status of 400 or more afterwards. Other calls of it, such as a deferred one, have no effect,
// provided that [http.TimeoutHandler], and anything else that buffers the response, comes before the middleware.
//
// Rollback reports whether ctx belongs to a running handler of [Handler] or [Middleware]. If not, it
// rolls nothing back, and logs a warning to [log/slog.Default].
func Rollback(ctx context.Context) bool {
	current := runOf(ctx)
	isRollingBack := current != nil && (current.state.CompareAndSwap(running, rollingBack) || current.state.Load() == rollingBack)
	if !isRollingBack {
		slog.WarnContext(ctx, "idempotency: Rollback has no effect, because its context has no open transaction: pass the request's context, before the handler returns")
	}
	return isRollingBack
}

// KeepRows commits the request's rows although the handler responds with a status from 400 to 499, whatever
// [Options].On4xx says. Use it for a count of wrong PINs, or for the record of a declined payment. The response is then
// final, even if its status is one of [Options].RetryStatuses, because a retry would write the rows again.
//
// [Rollback], a status of 500 or more, and any error that the handler returns still roll back.
//
// KeepRows reports whether ctx belongs to a running handler of [Handler] or [Middleware]. If not, it
// keeps nothing, and logs a warning to [log/slog.Default].
func KeepRows(ctx context.Context) bool {
	current := runOf(ctx)
	if current == nil || current.state.Load() == ended {
		slog.WarnContext(ctx, "idempotency: KeepRows has no effect, because its context has no open transaction: "+
			"pass the request's context, before the handler returns")
		return false
	}
	current.keepsRows.Store(true)
	return true
}

// The states of a run.
const (
	running int32 = iota
	rollingBack
	ended
)

// A run is one call of the handler, in one transaction.
type run struct {
	recorder
	tx      any
	path    string // of the request
	isChain bool   // it is of [Middleware]

	// The handler's goroutines change these.
	state     atomic.Int32
	keepsRows atomic.Bool // they have called [KeepRows]
	isTxTaken atomic.Bool // they have it, and nobody sees what they do with it
	watched   atomic.Pointer[httpchain.WatchedTxHandle]
	route     atomic.Pointer[routeSnapshot]

	// These are set when the handler has returned.
	err          error // of the handler
	isRolledBack bool  // at the handler's own request
	isKept       bool  // at the handler's own request
	abortErr     error // see [exchange.checkTx]
	isSilent     bool  // the handler has written no status
	status       int   // decides what is kept; it is that of the response, unless [rpcStatus] says otherwise
	statusErr    error // of rpcStatus
}

func runOf(ctx context.Context) *run {
	if ctx == nil {
		return nil
	}
	current, ok := httpchain.Value(ctx, httpchain.RunKey).(*run)
	if !ok {
		current, _ = ctx.Value(string(httpchain.RunKey)).(*run)
	}
	return current
}

// call runs the handler.
func (r *run) call(handle func(http.ResponseWriter) error) {
	defer func() {
		hasCalledRollback := r.state.Swap(ended) == rollingBack
		r.isRolledBack = hasCalledRollback || (r.followsRollback && r.status >= 400)
		r.isKept = r.keepsRows.Load() && !r.isRolledBack
		if !r.isTooLarge {
			return
		}
		if value := recover(); value != nil { // httputil.ReverseProxy, for one, panics when Write fails
			r.err = fmt.Errorf("panic: %v", value)
		}
	}()
	var w http.ResponseWriter = &r.recorder
	if r.isChain {
		w = flushRecorder{&r.recorder}
	}
	r.err = handle(w)
	r.isSilent = r.sent.Status == 0
	r.WriteHeader(http.StatusOK)
	r.collectTrailers()
	r.status = r.sent.Status
	if r.status != http.StatusOK {
		return
	}
	r.status, r.statusErr = rpcStatus(r.sent, r.header.Get("Content-Type"))
	if r.status != http.StatusOK { // the code is the last thing that a call writes
		r.followsRollback = r.endings.WantsRollback()
	}
}

var (
	errRolledBack        = errors.New("the rows of a 4xx response are rolled back")
	errSuccessRolledBack = errors.New("the handler has called Rollback, and has not responded with an error")
	errNotFinal          = errors.New("the response's status is not final")
	errFailedLate        = errors.New("the handler has failed after it began its response")
)

// verdict returns nil if the run is to be committed.
func (r *run) verdict() error {
	status := r.status
	switch {
	case errors.Is(r.err, httpchain.ErrBypassed): // the client may have another response already
		return r.err
	case r.isTooLarge && r.err != nil && !errors.Is(r.err, errTooLarge):
		return fmt.Errorf("%w; the handler has then failed: %s", errTooLarge, r.err.Error()) // not wrapped: it may be a refusal
	case r.isTooLarge:
		return errTooLarge
	case r.err != nil:
		return r.err
	case r.statusErr != nil:
		return r.statusErr
	case status >= 500:
		return fmt.Errorf("the response has status %d", status)
	case r.isChain && r.hasFailedLate:
		return errFailedLate
	case r.o.isRetryStatus(status) && !r.isKept, r.isRouterRedirect():
		return errNotFinal
	case r.isRolledBack && status < 400:
		return errSuccessRolledBack
	case r.isRolledBack, status >= 400 && r.o.On4xx == RollBackRows && !r.isKept:
		return once.Refuse(errRolledBack) // see [answerTx.RecordAnswer]
	}
	return nil
}

// isAbortedRefusal reports whether the run has responded with a 4xx in a transaction that the database had aborted.
// err is that of [once.Do]. A run that was to be committed learns of the abort only from there.
func (r *run) isAbortedRefusal(err error) bool {
	return r.abortErr != nil || r.status >= 400 && r.verdict() == nil && errors.Is(err, runner.ErrAborted)
}

// isTxUsed reports whether the handlers have asked for the transaction in any way.
func (r *run) isTxUsed() bool { return r.isTxTaken.Load() || r.watched.Load() != nil }

// mayHaveWritten is false only if the handlers are known to have written nothing in the transaction.
func (r *run) mayHaveWritten() bool {
	watched := r.watched.Load()
	return r.isTxTaken.Load() || watched != nil && (*watched).MayHaveWritten()
}

// hasErrorResponse reports whether the client gets the response of this run although it has failed.
func (r *run) hasErrorResponse() bool {
	status := r.status
	return status >= 500 || r.o.isRetryStatus(status) || status >= 400 && (r.isChain || r.isRolledBack)
}

// responseAfterRollback returns what the client gets of this run's response if its rows are not committed. A failed
// stream keeps only its code, because each of its messages can be the receipt for one of those rows.
func (r *run) responseAfterRollback() response {
	res := r.sent
	if isFailedCall := res.Status == http.StatusOK && r.status != http.StatusOK; !isFailedCall {
		return res
	}
	res.Body = withoutMessages(res.Body, r.header.Get("Content-Type"))
	res.Header = res.Header.Clone()
	res.Header.Del("Content-Length")
	return res
}

// hasRouted reports whether the run has changed the state of a router. chi would go on from there in
// another run, and could find another handler.
func (r *run) hasRouted() bool {
	before := r.route.Load()
	return before != nil && before.router.RoutePattern() != before.pattern
}

// A routerState is chi's context.
type routerState interface{ RoutePattern() string }

type routeSnapshot struct {
	router  routerState
	pattern string
}

// A mongoSession is how MongoDB's driver finds the transaction.
type mongoSession interface{ AbortTransaction(context.Context) error }

// A runContext carries a run, and tells it what the handlers take from their context.
type runContext struct {
	context.Context
	run *run
}

func (c runContext) Value(key any) any {
	if key == httpchain.RunKey {
		return c.run
	}
	value := c.Context.Value(key)
	switch value := value.(type) {
	case routerState:
		if c.run.route.Load() == nil {
			c.run.route.CompareAndSwap(nil, &routeSnapshot{router: value, pattern: value.RoutePattern()})
		}
	case httpchain.WatchedTxHandle:
		c.run.watched.Store(&value)
	case mongoSession, httpchain.TxHandle:
		c.run.isTxTaken.Store(true)
	}
	return value
}
