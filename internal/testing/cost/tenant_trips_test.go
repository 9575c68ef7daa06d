package cost_test

import (
	"context"
	"strconv"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The owner's tenant is read together with its head, and again together with its lock.
func TestCheckOfAnOwnersTenantCostsNoRoundTrip(t *testing.T) {
	onBothServers(t, func(t *testing.T, newDeployment func(*testing.T) deployment) {
		db := newDeployment(t).Open()
		ctx := countersign.WithTenant(t.Context(), countersign.Namespace{EventStore: "default", Name: "alp"})
		tripsOf := func(isPerTenant bool) map[string]int {
			m := durable.Machine[int, int, int]{
				Version: 1, PerTenant: isPerTenant,
				Apply:  func(sum, n int) int { return sum + n },
				Decide: func(_, n int) (durable.Decision[int], error) { return durable.Decision[int]{Events: []int{n}}, nil },
			}
			grant, messages := durable.Grant{Owner: strconv.FormatBool(isPerTenant)}, 0
			handle := func(ctx context.Context, s durable.Store, message int) error {
				host := durable.NewHost(s, m, &durable.HostOptions{Create: true})
				_, err := host.Handle(ctx, grant, durable.Inbox{ID: strconv.Itoa(message)}, 1)
				return err
			}
			handleInTx := func(message int) error {
				return db.InTx(ctx, func(ctx context.Context, tx store.Tx) error { return handle(ctx, tx, message) })
			}
			require.NoError(t, handle(ctx, db, 0))
			trips := map[string]int{}
			for name, call := range map[string]func() error{
				"state":                      func() error { _, _, err := durable.NewHost(db, m, nil).State(ctx, grant.Owner); return err },
				"duplicate":                  func() error { return handle(ctx, db, 0) },
				"duplicate in a transaction": func() error { return handleInTx(0) },
				"command in a transaction":   func() error { messages++; return handleInTx(messages) },
			} {
				trips[name] = fewestTrips(6, 0, func() int { return db.tripsOf(func() { require.NoError(t, call()) }) })
			}
			return trips
		}
		assert.Equal(t, tripsOf(false), tripsOf(true))
	})
}
