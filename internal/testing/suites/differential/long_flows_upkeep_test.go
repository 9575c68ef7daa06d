package differential

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/require"
)

// The flow comes from memory with large values, goes on, and is trimmed. It moves back to memory and ends there, while the
// copy on the backend is erased. In make thorough, the values have the largest size.
func TestLongFlowMovesBetweenBackends(t *testing.T) {
	var (
		long   = flow.Define[string, int]("moving", flow.Options{})
		child  = flow.Define[int, int]("child of moving", flow.Options{})
		next   = flow.NewSignal[string]("next")
		status = flow.NewStatus[string]()
		ref    = long.Ref("one")
	)
	const erasedSize = 100_000 // an export without the flow is smaller
	size := erasedSize
	if tier.IsThorough() {
		size = flowstore.MaxValueBytes
	}
	large := func(round int) string { return fmt.Sprint(round) + strings.Repeat("x", size-3) }
	handle := func(s *jobStore, calls *int) {
		child.Handle(s.worker, func(_ *flow.Run, n int) (int, error) { return n, nil })
		long.Handle(s.worker, func(f *flow.Run, input string) (int, error) {
			round := int(input[0] - '0')
			status.Set(f, input)
			result, _ := flow.Call(f, "call", func(context.Context, string) (string, error) {
				*calls++
				return input, nil
			}, nil)
			_, _ = child.StartChild(f, "child", round)
			value, err := next.Await(f, "next", 0)
			if err != nil || value == "end" || result != input {
				return len(result), err
			}
			return long.Continue(f, value)
		})
	}
	send := func(s *jobStore, value string) (isDuplicate bool) {
		isDuplicate, err := next.SendOnce(s.Context(), s.db, ref, value[:1], value)
		require.NoError(s, err)
		return isDuplicate
	}
	export := func(s *jobStore) []byte {
		var text bytes.Buffer
		require.NoError(s, storeadmin.Export(s.Context(), s.engine, &text))
		return text.Bytes()
	}

	first := newJobStore(t, countersigntest.Memory(t))
	handle(first, new(int))
	_, err := long.Start(t.Context(), first.db, "1", &occurrence.RecordOptions{ID: "one"})
	require.NoError(t, err)
	send(first, "2")
	send(first, large(3))
	first.work()
	send(first, large(4))
	moved := export(first)

	onEachBackend(t, func(s *jobStore) {
		require.NoError(s, storeadmin.Import(s.Context(), s.engine, bytes.NewReader(moved)))
		s.verify()
		shown, err := status.Read(s.Context(), s.db, ref)
		require.NoError(s, err)
		require.True(s, shown == large(3)) //nolint:testifylint // a difference is too large to print
		require.True(s, send(s, "2"))

		calls := 0
		handle(s, &calls)
		s.advance(time.Hour)
		s.work()
		require.Equal(s, 1, calls, "that of round 4")
		s.advance(time.Hour)
		_, err = retention.PruneAll(s.Context(), s.engine, retention.Policy{Jobs: time.Minute}, nil)
		require.NoError(s, err)
		trimmed := export(s)
		require.False(s, bytes.Contains(trimmed, []byte("flow-signal/")))
		require.False(s, bytes.Contains(trimmed, []byte(flowstore.StepKey(2, "child"))))

		last := newJobStore(s.T, countersigntest.Memory(s.T))
		require.NoError(s, storeadmin.Import(s.Context(), last.engine, bytes.NewReader(trimmed)))
		handle(last, &calls)
		send(last, "end")
		last.advance(3 * time.Hour)
		last.work()
		length, err := ref.Wait(s.Context(), last.db)
		require.NoError(s, err)
		require.Equal(s, len(large(4)), length)
		require.Equal(s, 1, calls)

		job := occurrence.ID(countersign.DefaultScope(), long.Trigger(), "one")
		_, err = s.engine.EraseOccurrence(s.Context(), occurrence.EraseOccurrence{Scope: countersign.DefaultScope(), ID: job, Operator: "ann"})
		require.NoError(s, err)
		require.Less(s, len(export(s)), erasedSize)
	})
}
