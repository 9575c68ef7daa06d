package countersign_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/valid"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCheckIdentity(t *testing.T) {
	for _, id := range []string{"a", " ", "a b", "ä", "\u0041\u0308", "𐀀", "\uFFFD", strings.Repeat("x", 512), strings.Repeat("ä", 256)} {
		assert.NoError(t, countersign.CheckIdentity("id", id), "%q", id)
	}
	for _, id := range []string{"", "\x00", "a\x00b", "\xff", "a\xc3", "\xed\xa0\x80"} {
		var malformed *countersign.MalformedError
		err := countersign.CheckIdentity("id", id)
		require.ErrorAs(t, err, &malformed, "%q", id)
		assert.ErrorIs(t, err, countersign.ErrMalformed)
		assert.ErrorIs(t, err, countersign.ErrRefused)
	}
	for _, id := range []string{strings.Repeat("x", 513), strings.Repeat("ä", 257)} {
		var limit *countersign.LimitError
		err := countersign.CheckIdentity("id", id)
		require.ErrorAs(t, err, &limit)
		assert.Equal(t, countersign.LimitError{Field: "id", Unit: "bytes", Limit: 512, Actual: int64(len(id))}, *limit)
		assert.ErrorIs(t, err, countersign.ErrMalformed)
	}
}

func TestCheckInteger(t *testing.T) {
	for _, v := range []uint64{0, 1, math.MaxInt64} {
		assert.NoError(t, valid.Integer("fence", v))
	}
	for _, v := range []uint64{1 << 63, math.MaxUint64} {
		assert.ErrorIs(t, valid.Integer("fence", v), countersign.ErrMalformed)
	}
}

// No kind matches another one, so that a switch over the kinds has exactly one right case.
func TestKindsDoNotMatchEachOther(t *testing.T) {
	kinds := []error{countersign.ErrRefused, countersign.ErrConflict, countersign.ErrRetryable, countersign.ErrUnknownOutcome}
	for i, a := range kinds {
		for j, b := range kinds {
			assert.Equal(t, i == j, errors.Is(a, b))
		}
		assert.Equal(t, a, countersign.KindOf(fmt.Errorf("wrapped: %w", a)))
	}
	assert.NoError(t, countersign.KindOf(nil))
	assert.NoError(t, countersign.KindOf(errors.New("of another package")))
}

func TestContextErrorMatchesTheContextAndItsCause(t *testing.T) {
	assert.NoError(t, countersign.ContextError(t.Context()))
	cause := errors.New("the server stops")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(cause)
	err := countersign.ContextError(ctx)
	assert.ErrorIs(t, err, context.Canceled)
	assert.ErrorIs(t, err, cause)
	plain, stop := context.WithCancel(t.Context())
	stop()
	assert.Equal(t, context.Canceled, countersign.ContextError(plain))
}

func TestSettlement(t *testing.T) {
	var durable *countersign.Settlement
	assert.True(t, durable.Settled(), "nil is a result that is durable already")
	durable.Commit()
	pending := &countersign.Settlement{}
	assert.False(t, pending.Settled())
	pending.Commit()
	assert.True(t, pending.Settled())
}

// If the caller commits a transaction but doesn't call Commit, no result is ever settled.
// A warning is logged once.
func TestForgottenSettlementIsLoud(t *testing.T) {
	var log strings.Builder
	before := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	defer slog.SetDefault(before)
	forgotten := countersign.CallersSettlement()
	assert.False(t, forgotten.Settled())
	assert.Contains(t, log.String(), "Tx.Committed was not called")
	length := log.Len()
	assert.False(t, forgotten.Settled())
	settled := countersign.CallersSettlement()
	settled.Commit()
	assert.True(t, settled.Settled())
	assert.False(t, new(countersign.Settlement).Settled(), "the store's own, which it settles")
	assert.Equal(t, length, log.Len())
}

// The kind of an error tells you what to do.
func ExampleErrRefused() {
	err := error(&countersign.MalformedError{Field: "inbox id", Reason: "is empty"})
	switch {
	case errors.Is(err, countersign.ErrUnknownOutcome):
		fmt.Println("repeat the same request")
	case errors.Is(err, countersign.ErrConflict):
		fmt.Println("load again")
	case errors.Is(err, countersign.ErrRefused):
		fmt.Println("do not repeat:", err)
	case errors.Is(err, countersign.ErrRetryable):
		fmt.Println("try later")
	}
	// Output:
	// do not repeat: countersign: inbox id is empty
}

// The cause of a context's end is often the error of another request, as with errgroup.
// The ended request's error must not match the kind of that cause.
func TestContextErrorHasNoKindOfItsCause(t *testing.T) {
	for _, kind := range []error{countersign.ErrRefused, countersign.ErrConflict, countersign.ErrRetryable, countersign.ErrUnknownOutcome} {
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(fmt.Errorf("a sibling: %w", kind))
		err := countersign.ContextError(ctx)
		assert.ErrorIs(t, err, context.Canceled)
		assert.NotErrorIs(t, err, kind)
	}
}

func TestTenantOfAContext(t *testing.T) {
	acme := countersign.Namespace{EventStore: "shop", Name: "acme"}
	ctx := countersign.WithTenant(t.Context(), acme)
	for _, ctx := range []context.Context{ctx, countersign.WithDataSubject(ctx, "ann"), datasubject.ForHandler(ctx)} {
		tenant, err := countersign.TenantOf(ctx)
		require.NoError(t, err)
		assert.Equal(t, acme, tenant)
		assert.Equal(t, datasubject.HashTenant("shop", "acme"), datasubject.Of(ctx).Tenant)
	}

	for name, ctx := range map[string]context.Context{
		"nil":            nil,
		"never named":    t.Context(),
		"hidden":         countersign.WithTenant(ctx, countersign.Namespace{}),
		"default":        countersign.WithTenant(ctx, countersign.Namespace{EventStore: "shop", Name: "default"}),
		"no event store": countersign.WithTenant(ctx, countersign.Namespace{Name: "acme"}),
		"NUL":            countersign.WithTenant(ctx, countersign.Namespace{EventStore: "shop", Name: "a\x00"}),
	} {
		tenant, err := countersign.TenantOf(ctx)
		assert.ErrorIs(t, err, countersign.ErrMalformed, name)
		assert.Zero(t, tenant, name)
	}
	assert.Zero(t, datasubject.Of(countersign.WithTenant(ctx, countersign.Namespace{})))
}

func TestSetDataSubjectWorksAfterWithTenant(t *testing.T) {
	in := func(ctx context.Context, name string) context.Context {
		return countersign.WithTenant(ctx, countersign.Namespace{EventStore: "shop", Name: name})
	}
	label := func(tenant string) datasubject.Label {
		return datasubject.Label{Subject: datasubject.Hash("ann"), Tenant: datasubject.HashTenant("shop", tenant)}
	}

	t.Run("a handler without a tenant learns it", func(t *testing.T) {
		handler := datasubject.ForHandler(t.Context())
		ctx := in(handler, "acme")
		countersign.SetDataSubject(ctx, "ann")
		assert.Equal(t, label("acme"), datasubject.Of(ctx))
		assert.Equal(t, label("acme"), datasubject.Of(handler))
	})
	t.Run("a handler with a tenant keeps it", func(t *testing.T) {
		handler := datasubject.ForHandler(in(t.Context(), "acme"))
		ctx := in(handler, "globex")
		countersign.SetDataSubject(ctx, "ann")
		assert.Equal(t, label("globex"), datasubject.Of(ctx))
		assert.Equal(t, label("acme"), datasubject.Of(handler))
	})
}
