package rows

import (
	"context"
	"errors"
	"reflect"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A rowWay is one of the ways in which users get a transaction for their rows.
type rowWay string

const (
	throughAtomically rowWay = "Atomically"
	throughOnceDo     rowWay = "once.Do" // on the backend's InTx
	throughOnceIn     rowWay = "once.In" // inside of Atomically
)

// ways returns those that the backend has, the simplest first.
func (s *rowSession) ways() []rowWay {
	s.Helper()
	ways := []rowWay{throughAtomically}
	hasAnswers, err := session.HasOnce(s.Context(), s.observer.Backend)
	if err != nil {
		s.Fatalf("run an empty transaction: %v", err)
	}
	if hasAnswers {
		ways = append(ways, throughOnceDo)
	}
	if HasOnceIn(s.Context(), s.observer.Backend) {
		ways = append(ways, throughOnceIn)
	}
	return ways
}

// HasOnceIn reports whether [once.In] accepts the backend's transactions. It writes nothing. If In fails for another reason, the
// result is true, so that the cases report it.
func HasOnceIn(ctx context.Context, b suite.Backend) (has bool) {
	db, ok := b.(store.Transactor)
	if !ok {
		return false
	}
	_ = db.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		if answers, ok := tx.(once.Tx); ok {
			_, err := once.In(ctx, answers, once.Message{Handler: "probe", ID: "probe"}, func(context.Context) (bool, error) { return true, nil })
			_, isMisused := errors.AsType[*once.UsageError](err)
			has = !isMisused && !errors.Is(err, errors.ErrUnsupported)
		}
		return model.ErrBody
	})
	return has
}

// inTxOf returns the method that [once.Do] calls when a user passes the backend to it. That takes reflection, because each backend's
// InTx has its own type of transaction. If there is no such method, Atomically stands in for it.
func inTxOf(b suite.Backend) store.Transactor {
	method := reflect.ValueOf(b).MethodByName("InTx")
	if method.IsValid() && isInTx(method.Type()) {
		return reflectedInTx{method}
	}
	return b.(store.Transactor)
}

// isInTx reports whether a method is that of a [once.Database] whose transactions are a [store.Backend].
func isInTx(method reflect.Type) bool {
	if !takesContextAndOne(method) || !takesContextAndOne(method.In(1)) {
		return false
	}
	tx := method.In(1).In(1)
	return tx.Implements(reflect.TypeFor[store.Backend]()) && tx.Implements(reflect.TypeFor[once.Tx]())
}

// takesContextAndOne reports whether f is a func(context.Context, X) error, for any X.
func takesContextAndOne(f reflect.Type) bool {
	if f.Kind() != reflect.Func || f.NumIn() != 2 || f.NumOut() != 1 {
		return false
	}
	return f.In(0) == reflect.TypeFor[context.Context]() && f.Out(0) == reflect.TypeFor[error]()
}

type reflectedInTx struct{ method reflect.Value }

// Atomically implements [store.Transactor].
func (r reflectedInTx) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	typedBody := reflect.MakeFunc(r.method.Type().In(1), func(args []reflect.Value) []reflect.Value {
		err := body(args[0].Interface().(context.Context), args[1].Interface().(store.Backend))
		return []reflect.Value{reflect.ValueOf(&err).Elem()}
	})
	results := r.method.Call([]reflect.Value{reflect.ValueOf(ctx), typedBody})
	err, _ := results[0].Interface().(error)
	return err
}
