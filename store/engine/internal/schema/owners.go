package schema

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The rows of an owner begin with its key, which never changes and is shorter than its id. They
// have the store's time of their commit, which no rule reads.
type (
	// An OwnerRow is the head of an owner. Every write of the owner locks it.
	OwnerRow struct {
		Key      int64
		ID       string
		Mode     int64 // see Modes
		Position uint64
		Fence    uint64

		Moved  int64  // 1 if it has moved since it was listed in the feed, FormerlyReserved, or else 0
		Number int64  // in the feed, plus one; 0 if it was not listed yet
		Listed uint64 // its position when it was listed

		Closed        int64     // 0, OwnerClosed or OwnerErased
		PrunedThrough time.Time // see [durable.Head]

		QueueEntry
	}

	// A RecordRow is an event or a snapshot.
	RecordRow struct {
		Owner int64
		durable.Record
		CommittedAt time.Time
	}
)

// The tables and common queries of owners.
var (
	OwnerTable = table.New("owners", func(r *OwnerRow) []table.Column {
		return []table.Column{
			table.Key("owner_key", &r.Key),
			table.Required("owner_id", &r.ID).Max(durable.MaxOwnerBytes),
			table.Required("mode", &r.Mode),
			table.Required("position", &r.Position),
			table.Required("fence", &r.Fence),
			table.Optional("moved", &r.Moved),
			table.Optional("number", &r.Number),
			table.Required("listed", &r.Listed),
			table.Optional("closed", &r.Closed),
			table.Optional("pruned_through", &r.PrunedThrough),
			table.Optional("due_kind", &r.DueKind).Max(len(kindPrefix) + idBytes),
			table.Optional("due_at", &r.Lease.At),
			table.Optional("epoch", &r.Lease.Epoch),
			table.Optional("relay", &r.Lease.Relay).Max(idBytes),
			table.Optional("effect_id", &r.Lease.EffectID).Max(idBytes),
			table.Optional("attempts", &r.Lease.Attempts),
			table.Optional("last_error", &r.Lease.LastError).Max(relay.MaxErrorBytes),
			table.Optional("given", &r.Lease.Given),
			table.Optional("through", &r.Lease.Through),
			table.Optional("held_at", &r.HeldAt),
		}
	},
		table.Index{Name: "owners_id", Columns: "owner_id", Unique: true},
		table.Index{Name: "owners_moved", Columns: "moved owner_key"},
		table.Index{Name: "owners_listed", Columns: "number owner_key"},
		table.Index{Name: "owners_due", Columns: "due_kind due_at owner_key"})
	HistoryTable = table.New("history", func(r *RecordRow) []table.Column {
		return []table.Column{
			table.Key("owner_key", &r.Owner),
			table.Key("position", &r.Position),
			table.Required("schema_version", &r.Payload.SchemaVersion),
			table.Required("codec_version", &r.Payload.CodecVersion),
			table.Required("bytes", &r.Payload.Bytes).Max(durable.MaxPayloadBytes),
			table.Required("committed_at", &r.CommittedAt),
		}
	})
	SnapshotTable = table.New("snapshots", func(r *RecordRow) []table.Column {
		return []table.Column{
			table.Key("owner_key", &r.Owner),
			table.Required("position", &r.Position),
			table.Required("schema_version", &r.Payload.SchemaVersion),
			table.Required("codec_version", &r.Payload.CodecVersion),
			table.Required("bytes", &r.Payload.Bytes).Max(durable.MaxPayloadBytes),
			table.Required("committed_at", &r.CommittedAt),
		}
	})
	InboxTable = table.New("inbox", func(r *InboxRow) []table.Column {
		return []table.Column{
			table.Key("owner_key", &r.Owner),
			table.Key("inbox_id", &r.ID).Max(idBytes),
			table.Required("fingerprint", &r.Fingerprint).Max(durable.MaxCommitBytes),
			table.Required("committed_through", &r.CommittedThrough),
			table.Required("committed_at", &r.CommittedAt),
			table.Optional("published_at", &r.PublishedAt),
			table.Optional("schema_version", &r.schemaVersion),
			table.Optional("codec_version", &r.codecVersion),
		}
	})

	OwnerByID  = table.NewQuery(OwnerTable, "owner_id", "")
	LockOwner  = table.With(OwnerByID, table.Locked)
	OwnerByKey = table.NewQuery(OwnerTable, "owner_key", "")
	// DueOwnersAfter pages through the owners that have something to publish, kind by kind. Begin with
	// [BeforeDueOwners].
	DueOwnersAfter = table.NewQuery(OwnerTable, "", "due_kind due_at owner_key")

	InboxByID = table.NewQuery(InboxTable, "owner_key inbox_id", "", table.Confirmed)
)

// Modes has each mode at the position that is stored for it.
var Modes = []durable.Mode{1: durable.EventHistory, 2: durable.Snapshot, reservedMode: durable.Snapshot}

// An owner that carries the messages of relay.Send has one of these. It is never listed in the feed.
const (
	reservedMode     = 3 // OwnerRow.Mode, which is in no index
	FormerlyReserved = 2 // OwnerRow.Moved, if a format up to 7 has created it
)

// NewReservedOwner returns the row of a reserved owner without messages.
func NewReservedOwner(key int64, id string) OwnerRow {
	return OwnerRow{Key: key, ID: id, Mode: reservedMode}
}

// FindOwner reads an owner with [OwnerByID] or [LockOwner]. The row has only the id if there is none.
func FindOwner(ctx context.Context, db driver.Reader, q *table.Query[OwnerRow], id string) (OwnerRow, error) {
	found, err := table.Get(ctx, db, q, 0, OwnerRow{ID: id})
	if len(found) == 0 {
		return OwnerRow{ID: id}, err
	}
	return found[0], nil
}

// OwnersOf reads the owners of some effects with a query by their keys. One that has been deleted has the zero value.
func OwnersOf(ctx context.Context, db driver.Reader, q *table.Query[OwnerRow], effects []EffectRow) (map[int64]OwnerRow, error) {
	owners := map[int64]OwnerRow{}
	var keys []OwnerRow
	for _, e := range effects {
		if _, isAsked := owners[e.Owner]; !isAsked {
			owners[e.Owner] = OwnerRow{}
			keys = append(keys, OwnerRow{Key: e.Owner})
		}
	}
	found, err := table.Get(ctx, db, q, 0, keys...)
	for _, owner := range found {
		owners[owner.Key] = owner
	}
	return owners, err
}

// BeforeDueOwners returns a cursor that comes before all rows of the index owners_due.
func BeforeDueOwners() OwnerRow { return DueCursor("", time.UnixMicro(math.MinInt64)) }

// DueCursor returns a look-up in the index owners_due. It comes before the rows with that kind and time.
func DueCursor(kind string, at time.Time) OwnerRow {
	return OwnerRow{Key: math.MinInt64, QueueEntry: QueueEntry{DueKind: DueKindOf(kind), Lease: relayrules.OwnerLease{At: at}}}
}

// IsLive reports whether the owner exists, and is not erased. The records of an erased one may not be deleted yet.
func (r OwnerRow) IsLive() bool { return r.Mode != 0 && r.Closed != OwnerErased }

// HasKey reports whether the owner carries the messages of one key, which a parked message holds up.
func (r OwnerRow) HasKey() bool { return r.IsReserved() && reserved.KeyOf(r.ID) != "" }

// IsReserved reports whether the owner carries the messages of relay.Send.
func (r OwnerRow) IsReserved() bool { return r.Mode == reservedMode || r.Moved == FormerlyReserved }

// Head returns the owner's head. An unknown mode is a [*store.UnusableError].
func (r OwnerRow) Head() (durable.Head, error) {
	h := durable.Head{Owner: r.ID, Position: r.Position, Fence: r.Fence, Closed: r.Closed >= OwnerClosed, Erased: r.Closed == OwnerErased, PrunedThrough: r.PrunedThrough}
	if r.Mode < 1 || r.Mode >= int64(len(Modes)) {
		return h, &store.UnusableError{Reason: fmt.Sprintf("owner %q has the unknown mode %d", r.ID, r.Mode)}
	}
	h.Mode = Modes[r.Mode]
	return h, nil
}

// A ClosingRow says who has closed and who has erased an owner.
type ClosingRow struct {
	Owner int64
	durable.Closing
}

// The values of OwnerRow.Closed.
const (
	OwnerClosed = 1
	OwnerErased = 2
)

// ClosingTable has the rows of closed owners.
var ClosingTable = table.New("closed_owners", func(r *ClosingRow) []table.Column {
	return []table.Column{
		table.Key("owner_key", &r.Owner),
		table.Required("operator", &r.Operator).Max(idBytes),
		table.Required("reason", &r.Reason).Max(durable.MaxReasonBytes),
		table.Required("closed_at", &r.At),
		table.Optional("erased_by", &r.ErasedBy).Max(idBytes),
		table.Optional("erase_reason", &r.EraseReason).Max(durable.MaxReasonBytes),
		table.Optional("erased_at", &r.ErasedAt),
		table.Required("digest", (*[32]byte)(&r.Digest)),
	}
})
