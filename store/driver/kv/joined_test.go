package kv

import (
	"context"
	"testing"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/stretchr/testify/assert"
)

// spyContext calls a function whenever somebody asks whether the context has ended.
type spyContext struct {
	context.Context
	asked func()
}

func (c spyContext) Err() error {
	c.asked()
	return nil
}

// A goroutine of the body can send a request just while the transaction ends.
func TestRequestDoesNotOutliveItsTransaction(t *testing.T) {
	j := &joined{}
	ctx := spyContext{t.Context(), func() { j.done = store.ErrTxDone }}
	err := j.Transact(ctx, func(context.Context, driver.Tx) error { return nil })
	assert.ErrorIs(t, err, store.ErrTxDone)
}
