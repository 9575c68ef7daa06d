package schema

import (
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A FormerLeaseRow is the lease of an owner, as formats 1 to 7 have stored it.
type FormerLeaseRow struct {
	Owner int64
	relayrules.OwnerLease
}

// The tables by which the relays of formats 1 to 7 have found their work. They are not among the [Tables]: only the
// backfill and imports read them, and nothing is added to them.
var (
	FormerMarkTable = table.New("relay_marks", timerColumns,
		table.Index{Name: "relay_marks_at", Columns: "at kind owner_key effect_id"})

	FormerLeaseTable = table.New("relay_leases", func(r *FormerLeaseRow) []table.Column {
		return []table.Column{
			table.Key("owner_key", &r.Owner),
			table.Required("kind", &r.Kind).Max(idBytes),
			table.Optional("at", &r.At),
			table.Required("epoch", &r.Epoch),
			table.Optional("relay", &r.Relay).Max(idBytes),
			table.Optional("effect_id", &r.EffectID).Max(idBytes),
			table.Required("attempts", &r.Attempts),
			table.Optional("last_error", &r.LastError).Max(relay.MaxErrorBytes),
			table.Required("given", &r.Given),
			table.Required("through", &r.Through),
		}
	},
		table.Index{Name: "relay_leases_kind", Columns: "kind at owner_key"},
		table.Index{Name: "relay_leases_at", Columns: "at owner_key"})
)
