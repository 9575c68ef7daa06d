// Package untyped lets code without type parameters work with the values and the transactions of a user's types.
//
// Go compiles a generic function again for each struct type that it is used with, in the user's package, and after each
// edit of that package. It does the same for all methods of a generic type, even for those that nobody calls. So each
// generic function in packages occurrence, flow, durable and once is only a thin wrapper, called a shell here. A shell
// converts its arguments, and calls non-generic code that is compiled once, with the library.
//
// # Conventions
//
//   - A value of the user's type T is passed as an any that holds a *T. The pointer keeps T known if that is an interface, and lets
//     package json find the methods with a pointer receiver.
//   - Without a value, T is passed as a [reflect.Type].
//   - A user's function is wrapped in a function literal that takes and returns such pointers. A nil function stays nil, so that the
//     untyped code can refuse it.
//   - A shell has no other logic, and calls no other generic function with T, because Go would compile that one again too.
//   - The directive go:noinline marks a shell or its callee where that saves code. Go makes up to three wrappers of each generic method,
//     and would copy a small body into each of them, with its function literals.
//
// TestShellsStayThin in internal/testing/repo limits the machine code that each further type costs a user.
package untyped

import (
	"context"
	"fmt"
	"reflect"
)

// New returns a pointer to a new zero value of a type.
func New(t reflect.Type) any { return reflect.New(t).Interface() }

// TypeOf returns the type that a pointer points to. The pointer can be a nil *T.
func TypeOf(pointer any) reflect.Type { return reflect.TypeOf(pointer).Elem() }

// Clear sets *pointer to its zero value, for example after a decoder has failed and left it half filled.
func Clear(pointer any) { reflect.ValueOf(pointer).Elem().SetZero() }

// Copy sets *to = *from. Both must be pointers of the same type.
func Copy(to, from any) { reflect.ValueOf(to).Elem().Set(reflect.ValueOf(from).Elem()) }

// TypeName returns what the verb %T prints for the value behind a pointer.
func TypeName(pointer any) string {
	return fmt.Sprintf("%T", reflect.ValueOf(pointer).Elem().Interface())
}

// A Database runs a function in a transaction. It duplicates the interface once.Database, which this package can't
// import, because package once imports this one.
type Database[Tx any] interface {
	InTx(ctx context.Context, body func(ctx context.Context, tx Tx) error) error
}

// Widen wraps db so that InTx passes each transaction as the interface type Wide, which Tx must implement. It returns
// nil if db is nil.
//
// The returned wrapper has only the method InTx, so look for telemetry and other optional interfaces in db itself.
func Widen[Wide, Tx any](db Database[Tx]) Database[Wide] {
	if db == nil {
		return nil
	}
	return &widened[Wide, Tx]{db}
}

type widened[Wide, Tx any] struct{ db Database[Tx] }

// InTx runs body in a transaction of the wrapped database, and passes that transaction as the interface type Wide.
func (w *widened[Wide, Tx]) InTx(ctx context.Context, body func(ctx context.Context, tx Wide) error) error {
	return w.db.InTx(ctx, func(ctx context.Context, tx Tx) error {
		// Tx implements Wide, so this assertion fails only if tx is a nil interface value. wide is then nil too.
		wide, _ := any(tx).(Wide)
		return body(ctx, wide)
	})
}
