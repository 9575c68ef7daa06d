package durable_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const bookingID = "booking-7"

// A bookingHost runs a machine whose state is its last command. The command "" changes nothing.
type bookingHost struct {
	*durable.Host[string, string, string]
	store durable.Store
}

func newBookingHost(s durable.Store, isPerTenant bool) bookingHost {
	m := durable.Machine[string, string, string]{
		Version: 1, PerTenant: isPerTenant,
		Apply: func(_, guest string) string { return guest },
		Decide: func(_, guest string) (d durable.Decision[string], err error) {
			if guest != "" {
				d.Events = []string{guest}
			}
			return d, nil
		},
	}
	options := &durable.HostOptions{Create: true, Checkpoints: &durable.CheckpointOptions{Every: 1, Version: 1}}
	return bookingHost{durable.NewHost(s, m, options), s}
}

func (h bookingHost) book(ctx context.Context, message, guest string) error {
	_, err := h.Handle(ctx, durable.Grant{Owner: bookingID}, durable.Inbox{ID: message}, guest)
	return err
}

// read returns the errors of all ways to read the owner.
func (h bookingHost) read(ctx context.Context) map[string]error {
	errs := map[string]error{}
	_, _, errs["State"] = h.State(ctx, bookingID)
	_, errs["Recover"] = durable.Recover(ctx, h.store, bookingID)
	for _, err := range durable.History(ctx, h.store, bookingID, 0) {
		errs["History"] = err
		break
	}
	return errs
}

func inHotel(t *testing.T, name string) context.Context {
	return countersign.WithTenant(t.Context(), countersign.Namespace{EventStore: "hotels", Name: name})
}

var (
	errOtherTenant = &durable.OtherTenantError{Owner: bookingID}
	allReadsWork   = map[string]error{"State": nil, "Recover": nil, "History": nil}
)

func TestHostRefusesAnotherTenantsOwner(t *testing.T) {
	db := memory.New()
	host := newBookingHost(db, true)
	alp, sea := inHotel(t, "alp"), inHotel(t, "sea")
	require.NoError(t, host.book(alp, "1", "eve"))
	require.NoError(t, host.book(alp, "2", "ann")) // it caches the state, and saves a checkpoint
	expectRefusals := func(ctx context.Context, host bookingHost) {
		errs := host.read(ctx)
		errs["command"] = host.book(ctx, "3", "bob")
		errs["duplicate"] = host.book(ctx, "1", "eve")
		errs["unchanged"] = host.book(ctx, "3", "")
		errs["same import"] = host.Import(ctx, bookingID, []string{"eve"})
		errs["longer import"] = host.Import(ctx, bookingID, []string{"eve", "ann", "bob"})
		errs["empty import"] = host.Import(ctx, bookingID, nil)
		_, errs["Acquire"] = host.Acquire(ctx, bookingID)
		for call, err := range errs {
			assert.Equal(t, errOtherTenant, err, call)
		}
	}
	expectRefusals(sea, host)
	require.NoError(t, db.InTx(sea, func(ctx context.Context, tx *memory.Tx) error {
		expectRefusals(ctx, newBookingHost(tx, true))
		return nil
	}))
	for call, err := range host.read(countersign.WithTenant(alp, countersign.Namespace{Name: "sea"})) {
		assert.Equal(t, errOtherTenant, err, "%s for a tenant without an event store", call)
	}

	require.NoError(t, host.book(alp, "3", "cy"), "the fence is unchanged")
	guest, position, err := host.State(alp, bookingID)
	require.NoError(t, err)
	assert.Equal(t, []any{"cy", uint64(3)}, []any{guest, position})

	_, err = db.CloseOwner(t.Context(), durable.EndOwner{Owner: bookingID, Operator: "ida", Reason: "alp has asked"})
	require.NoError(t, err)
	expectRefusals(sea, host)

	assert.False(t, durable.RefusesDelivery(errOtherTenant), "the message can succeed after a fix of the program")
	assert.ErrorContains(t, errOtherTenant, "put the tenant into the id")
}

// An overtakenStore calls rival once, between a host's read and its first commit or fence.
type overtakenStore struct {
	*memory.Store
	rival func()
}

func (s *overtakenStore) overtake() {
	if rival := s.rival; rival != nil {
		s.rival = nil
		rival()
	}
}

func (s *overtakenStore) CommitOwner(ctx context.Context, c durable.Commit) (durable.Committed, error) {
	s.overtake()
	return s.Store.CommitOwner(ctx, c)
}

func (s *overtakenStore) AdvanceFence(ctx context.Context, req durable.AdvanceFence) (durable.Head, error) {
	s.overtake()
	return s.Store.AdvanceFence(ctx, req)
}

func TestHostRefusesAnOwnerThatAnotherTenantGetsMeanwhile(t *testing.T) {
	sea := inHotel(t, "sea")
	for name, call := range map[string]func(h bookingHost) error{
		"command":   func(h bookingHost) error { return h.book(sea, "1", "bob") },
		"unchanged": func(h bookingHost) error { return h.book(sea, "1", "") },
		"import":    func(h bookingHost) error { return h.Import(sea, bookingID, []string{"eve", "ann"}) },
		"acquire":   func(h bookingHost) error { _, err := h.Acquire(sea, bookingID); return err },
	} {
		db := memory.New()
		require.NoError(t, newBookingHost(db, false).book(t.Context(), "old", "eve"))
		rival := func() { require.NoError(t, newBookingHost(db, true).book(inHotel(t, "alp"), "1", "ann")) }
		assert.Equal(t, errOtherTenant, call(newBookingHost(&overtakenStore{db, rival}, true)), name)
	}
}

func TestAcquireGivesANewOwnerToItsTenant(t *testing.T) {
	host := newBookingHost(memory.New(), true)
	_, err := host.Acquire(inHotel(t, "alp"), bookingID)
	require.NoError(t, err)
	_, err = host.Acquire(inHotel(t, "sea"), bookingID)
	assert.Equal(t, errOtherTenant, err)

	grant, err := host.Acquire(t.Context(), bookingID)
	require.NoError(t, err, "a process can acquire the owners of all tenants")
	_, err = host.Handle(inHotel(t, "alp"), grant, durable.Inbox{ID: "1"}, "ann")
	assert.NoError(t, err)
}

func TestOwnerIsOpenToCallsThatNameNoOtherTenant(t *testing.T) {
	db := memory.New()
	shared, perTenant := newBookingHost(db, false), newBookingHost(db, true)
	alp, sea := inHotel(t, "alp"), inHotel(t, "sea")
	require.NoError(t, shared.book(sea, "1", "eve"))
	assert.Equal(t, allReadsWork, perTenant.read(alp), "the owner has no tenant yet")

	require.NoError(t, perTenant.book(alp, "2", "ann"))
	for _, ctx := range []context.Context{alp, t.Context(), inHotel(t, "default"), inHotel(t, "")} {
		assert.Equal(t, allReadsWork, perTenant.read(ctx))
	}

	// A machine without PerTenant also shares the owners that have a tenant.
	assert.NoError(t, shared.book(sea, "3", "bob"))
	assert.NoError(t, shared.Import(sea, bookingID, []string{"eve", "ann", "bob", "cy"}))
	assert.NoError(t, shared.read(sea)["State"])
	_, err := shared.Acquire(sea, bookingID)
	assert.NoError(t, err)
}
