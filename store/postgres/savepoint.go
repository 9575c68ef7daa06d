package postgres

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// A handlerSavepoint is the savepoint before a handler of [once.In]. In a caller's transaction, a cursor like that of
// [cursorGuard] is open until it ends. So neither the handler nor the caller can commit the handler's rows before.
type handlerSavepoint struct {
	t    *Tx
	name string // also of the cursor, so in a caller's transaction no other handler has the same
}

const rollbackToSavepoint = "ROLLBACK TO SAVEPOINT "

// savepoints numbers the cursors, which can't share a name as savepoints can. A Tx can't count them, because several
// can be made for one transaction of a caller.
var savepoints atomic.Int64

// Savepoint implements [driver.Savepointer].
func (j joined) Savepoint(ctx context.Context) (context.Context, driver.Savepoint, error) {
	t := j.t
	t.lock()
	defer t.unlock()
	if err := t.ready(ctx); err != nil {
		return nil, nil, err
	}
	p := handlerSavepoint{t: t, name: "countersign_handler"}
	var err error
	if t.body != nil {
		t.needGuard() // a rollback would close a cursor that is declared after the savepoint
		err = p.run(ctx, "SAVEPOINT "+p.name)
	} else {
		p.name += fmt.Sprint("_", savepoints.Add(1))
		err = p.run(ctx, "SAVEPOINT "+p.name,
			"DECLARE "+p.name+" NO SCROLL CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('countersign: a handler of once.In may not commit')")
	}
	if err != nil {
		return nil, nil, p.fail(ctx, err)
	}
	return ctx, p, nil
}

// run sends statements without parameters. In a caller's transaction they are one text, which no driver
// prepares, so that their names fill no cache.
func (p handlerSavepoint) run(ctx context.Context, texts ...string) (err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), answerTimeout)
	defer cancel()
	t := p.t
	if t.body != nil {
		for _, text := range texts { // one after the other: a transaction that has failed can't prepare the second
			if err := t.s.run(ctx, &pgsql.Statement{Text: text}); err != nil {
				return err
			}
		}
		return nil
	}
	script := strings.Join(texts, "; ")
	if t.PGX == nil {
		return t.s.run(ctx, &pgsql.Statement{Text: script})
	}
	_, err = t.PGX.Exec(ctx, script)
	return err
}

// fail returns the error of a statement. A body can't go on after it.
func (p handlerSavepoint) fail(ctx context.Context, err error) error {
	if p.t.body != nil {
		return p.t.abort(ctx, err, time.Now())
	}
	return txError(ctx, err, time.Now())
}

// Release implements [driver.Savepoint].
func (p handlerSavepoint) Release(ctx context.Context) error {
	t := p.t
	t.lock()
	defer t.unlock()
	if t.done {
		return store.ErrTxDone
	}
	texts := []string{"CLOSE " + p.name, "RELEASE SAVEPOINT " + p.name}
	if t.body != nil {
		texts = texts[1:]
	}
	if err := p.run(ctx, texts...); err != nil {
		return p.fail(ctx, err)
	}
	return nil
}

// Rollback implements [driver.Savepoint].
func (p handlerSavepoint) Rollback(ctx context.Context, cause error) error {
	t := p.t
	t.lock()
	defer t.unlock()
	if t.done {
		return store.ErrTxDone
	}
	t.checkDeferred(ctx)
	if t.body != nil && t.broken != nil {
		return t.broken // InTx rolls everything back
	}
	if buffer, ok := t.s.(*bufferedSession); ok {
		buffer.pending = nil // these are the handler's writes: all earlier ones were sent with the savepoint
		t.body.endVerdicts()
	}
	if err := p.run(ctx, rollbackToSavepoint+p.name, "RELEASE SAVEPOINT "+p.name); err != nil {
		t.wasEnded = t.body == nil // or it can't commit
		return p.fail(ctx, err)
	}
	e := serverError(cause)
	switch {
	case e == nil, e.Code != serializationFailure && e.Code != deadlockDetected:
		return nil
	case t.body != nil:
		return p.fail(ctx, e) // the body runs again
	}
	return &store.BusyError{Err: e}
}
