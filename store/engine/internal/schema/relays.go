package schema

import (
	"time"

	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// How relays find work without looking at idle owners: a commit with effects leaves a mark, which needs no
// look-up. A relay that finds it makes the owner's lease from it. All of that happens under the lock of the
// owner's row, so no effect is overlooked.
type (
	// A MarkRow says that an owner can have something to publish from a time on. Of an effect with a time of its
	// own it has the id.
	MarkRow struct {
		Kind   string
		At     int64
		Owner  int64
		Effect string
	}

	// A RelayLeaseRow says which relay may publish the effects of an owner, or from when on one can claim them.
	RelayLeaseRow struct {
		Owner int64
		relayrules.OwnerLease
	}

	// A ParkedRow says why an effect was parked, and who has resolved that. See also [ParkedRow.IsRejection].
	ParkedRow struct {
		Owner      int64
		Effect     string
		ParkedAt   time.Time
		Error      string
		Operator   string
		Reason     string
		ResolvedAt time.Time
	}
)

// IsDelayed reports whether relays leave the owner alone after a failure. While one holds it, At is the end of its lease instead.
func (r RelayLeaseRow) IsDelayed(now time.Time) bool { return r.Relay == "" && r.At.After(now) }

// DescribeAttempts sets the attempts in the status of the queued effect that the row names.
func (r RelayLeaseRow) DescribeAttempts(s *relay.EffectStatus, now time.Time) {
	s.Attempts = r.Attempts
	s.Error = r.LastError
	s.RetryAt = r.At
	s.IsDelayed = r.LastError != "" && r.IsDelayed(now)
}

// IsRejection reports whether the row only keeps the reason why a receiver has rejected the effect.
func (r ParkedRow) IsRejection() bool { return r.ResolvedAt.Equal(r.ParkedAt) }

// The tables of relays.
var (
	MarkTable = table.New("relay_marks", func(r *MarkRow) []table.Column {
		return []table.Column{
			table.Key("kind", &r.Kind).Max(idBytes),
			table.Key("at", &r.At),
			table.Key("owner_key", &r.Owner),
			table.Key("effect_id", &r.Effect).Max(idBytes),
		}
	},
		table.Index{Name: "relay_marks_at", Columns: "at kind owner_key effect_id"})
	RelayLeaseTable = table.New("relay_leases", func(r *RelayLeaseRow) []table.Column {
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
	ParkedTable = table.New("parked_effects", func(r *ParkedRow) []table.Column {
		return []table.Column{
			table.Key("owner_key", &r.Owner),
			table.Key("effect_id", &r.Effect).Max(idBytes),
			table.Required("parked_at", &r.ParkedAt),
			table.Required("last_error", &r.Error).Max(relay.MaxErrorBytes),
			table.Optional("operator", &r.Operator).Max(idBytes),
			table.Optional("reason", &r.Reason).Max(relay.MaxErrorBytes),
			table.Optional("resolved_at", &r.ResolvedAt),
		}
	},
		table.Index{Name: "parked_effects_at", Columns: "parked_at owner_key effect_id", Without: "resolved_at"})
)
