package sqlitetest_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/store/sqlite"
)

func Example() {
	t := &exampleT{TB: &testing.T{}} // stands for the *testing.T of your test
	defer t.end()
	db := sqlitetest.New(t).Open()

	err := db.InTx(t.Context(), func(ctx context.Context, tx *sqlite.Tx) error {
		return tx.Record(ctx, "send-invoice", "order-42", 1999)
	})
	fmt.Println(err)
	fmt.Println(countersigntest.Jobs[int](t, db, "send-invoice", 1)[0].Payload)
	// Output:
	// <nil>
	// 1999
}

// An exampleT does for an example what package testing does for a test.
type exampleT struct {
	testing.TB
	cleanups []func()
}

func (t *exampleT) Context() context.Context { return context.Background() }
func (t *exampleT) Cleanup(f func())         { t.cleanups = append(t.cleanups, f) }

func (t *exampleT) TempDir() string {
	dir, err := os.MkdirTemp("", "sqlitetest-")
	if err != nil {
		log.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (t *exampleT) end() {
	for _, cleanup := range slices.Backward(t.cleanups) {
		cleanup()
	}
}
