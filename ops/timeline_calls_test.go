package ops_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTimelineKeepsTheFirstCallBeforeItsOperator(t *testing.T) {
	for _, pause := range []time.Duration{0, time.Minute} {
		for _, second := range []error{nil, errors.New("no answer again")} {
			failure := errors.New("no answer")
			s := newFlowShop(t, func(_ *flowShop, f *flow.Run, _ string) (string, error) {
				return flow.Call(f, "charge", func(context.Context, string) (string, error) { return "", failure }, nil)
			})
			began := s.Now()
			subject := s.start("1")
			s.Advance(time.Hour)
			call := listAll(t, s.db, ops.Filter{Kind: countersign.DeliverySubject})[0]
			require.NoError(t, s.do(call.Subject, ops.Decision{Action: ops.Absent, Seen: call.Seen}))
			failure = second
			s.Advance(pause)
			s.work()

			entries := slices.DeleteFunc(show(t, s.db, subject).Entries, func(e ops.Entry) bool {
				return e.Subject != call.Subject || e.What != "called" && e.What != "absent"
			})
			var order []string
			for _, e := range entries {
				when, _, _ := strings.Cut(e.Detail, ", with the idempotency key")
				order = append(order, map[bool]string{true: when, false: e.What}[e.What == "called"])
			}
			require.Equal(t, []string{"for the first time", "absent", "again"}, order, "%v, %v", pause, second)
			assert.WithinDuration(t, began, entries[0].At, time.Second)
		}
	}
}
