package differential

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func readErased(ctx context.Context, db engine.Store) (erased []bool, err error) {
	page, err := db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: eventlog.Log(tenant)})
	for _, e := range page.Events {
		erased = append(erased, e.Erased)
	}
	return erased, err
}

// unbind leaves a database as release 1c69713 has written it.
func unbind(t *testing.T, db storetest.Backend) {
	tables := engine.Tables()
	properties := tables[slices.IndexFunc(tables, func(t *driver.Table) bool { return t.Name == "store" })]
	require.NoError(t, engine.DriverOf(engineOf(db)).Transact(t.Context(), func(ctx context.Context, tx driver.Tx) error {
		return errorOf(tx.DeleteAll(ctx, properties, "key store"))
	}))
}

func TestOnlyTheBoundKeyStoreIsAccepted(t *testing.T) {
	t.Parallel()
	db := openEmpty(t, "memory")
	ctx := t.Context()
	keys := memory.New()
	right := anotherProcess(db, engine.Options{Keys: keys})
	without := engineOf(db)
	registerNote(t, right)
	require.NoError(t, errorOf(without.AppendEvents(ctx, notes("early", 1))), "the database is not bound yet")
	require.NoError(t, occurrence.RecordFollowUp(ctx, right, "mail", "1", 1))
	job := occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: occurrence.ID(countersign.DefaultScope(), "mail", "1")}
	var effect receipt.RecordEffect
	effect.Key = receipt.Key{Namespace: countersign.Namespace{EventStore: "default", Name: "default"}, Occurrence: job.ID, Effect: "send"}
	effect.Response = []byte(`"sent"`)
	effect.ResponseSubject = "ann"
	require.NoError(t, errorOf(right.RecordEffect(ctx, effect)))
	require.NoError(t, errorOf(right.AppendEvents(ctx, notes("ann", 1))))

	effect.Key.Effect = "another"
	wrong := anotherProcess(db, engine.Options{Keys: memory.New()})
	for _, s := range []engine.Store{wrong, without} {
		requireUnusable(t, errorOf(readErased(ctx, s)))
		requireUnusable(t, errorOf(s.ReadOccurrence(ctx, job)))
		requireUnusable(t, errorOf(s.AppendEvents(ctx, notes("bob", 1))))
		requireUnusable(t, errorOf(s.RecordEffect(ctx, effect)))
		require.NoError(t, errorOf(s.AppendEvents(ctx, notes("", 1))), "it has no personal data")
	}
	unique := eventlog.Constraint{Name: "name", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "note", Properties: []string{"name"}}}}
	require.NoError(t, errorOf(right.RegisterConstraints(ctx, eventlog.RegisterConstraints{EventStore: tenant.EventStore, Constraints: []eventlog.Constraint{unique}})))
	requireUnusable(t, errorOf(wrong.BuildIndex(ctx, eventlog.Log(tenant))))
	require.ErrorIs(t, keys.DestroySubjectKey(ctx, "countersign-key-store"), countersign.ErrRefused)
}

func TestKeyIsNotDestroyedInTheWrongStore(t *testing.T) {
	t.Parallel()
	db := openEmpty(t, "memory")
	ctx := t.Context()
	keys := memory.New()
	shop := anotherProcess(db, engine.Options{Keys: keys})
	require.NoError(t, shop.DestroySubjectKey(ctx, "ann"), "nothing is encrypted yet")
	registerNote(t, shop)
	require.NoError(t, errorOf(shop.AppendEvents(ctx, notes("ann", 1))))
	for _, s := range []engine.Store{shop, engineOf(db)} {
		err := s.DestroySubjectKey(ctx, "ann")
		require.ErrorIs(t, err, countersign.ErrRefused)
		require.ErrorContains(t, err, "Options.Keys")
	}
	require.NoError(t, keys.DestroySubjectKey(ctx, "stranger"))

	own := countersign.ConfirmKeyStore{Keys: engineOf(db), Operator: "op", Replace: true}
	require.NoError(t, shop.ConfirmKeyStore(ctx, own))
	shop = anotherProcess(db, engine.Options{Keys: own.Keys})
	require.NoError(t, errorOf(shop.AppendEvents(ctx, notes("bob", 1))))
	for _, subject := range []string{"bob", "bob", "stranger"} {
		require.NoError(t, shop.DestroySubjectKey(ctx, subject), "the database keeps its own keys")
	}
}

// prefixedKeys is a key store that keeps its subjects apart from those of other services.
type prefixedKeys struct{ keys countersign.KeyStore }

func (p prefixedKeys) SubjectKey(ctx context.Context, subject string, create bool) ([]byte, error) {
	return p.keys.SubjectKey(ctx, "shop/"+subject, create)
}

func (p prefixedKeys) DestroySubjectKey(ctx context.Context, subject string) error {
	return p.keys.DestroySubjectKey(ctx, "shop/"+subject)
}

func TestOwnKeysBehindAWrapperAreDestroyed(t *testing.T) {
	t.Parallel()
	db := openEmpty(t, "memory")
	ctx := t.Context()
	keys := prefixedKeys{engineOf(db)}
	shop := anotherProcess(db, engine.Options{Keys: keys})
	registerNote(t, shop)
	require.NoError(t, errorOf(shop.AppendEvents(ctx, notes("ann", 1))))
	require.NoError(t, keys.DestroySubjectKey(ctx, "stranger"))
	require.NoError(t, keys.DestroySubjectKey(ctx, "ann"))
	erased, err := readErased(ctx, shop)
	require.NoError(t, err)
	assert.Equal(t, []bool{true}, erased)
}

func TestExistingDatabaseIsBoundByItsDataOrByAnOperator(t *testing.T) {
	t.Parallel()
	db := openEmpty(t, "memory")
	ctx := t.Context()
	keys := memory.New()
	other := memory.New()
	with := func(keys countersign.KeyStore) engine.Store { return anotherProcess(db, engine.Options{Keys: keys}) }
	registerNote(t, with(keys))
	for _, person := range []string{"ann", "bob"} {
		require.NoError(t, errorOf(with(keys).AppendEvents(ctx, notes(person, 1))))
	}
	require.NoError(t, keys.DestroySubjectKey(ctx, "ann"))
	unbind(t, db)
	requireUnusable(t, errorOf(with(other).AppendEvents(ctx, notes("eve", 1))))
	requireUnusable(t, errorOf(readErased(ctx, with(other))))
	erased, err := readErased(ctx, with(keys))
	require.NoError(t, err)
	assert.Equal(t, []bool{true, false}, erased)
	requireUnusable(t, errorOf(with(nil).AppendEvents(ctx, notes("eve", 1))))

	require.NoError(t, keys.DestroySubjectKey(ctx, "bob"))
	unbind(t, db)
	running := with(keys)
	requireUnusable(t, errorOf(readErased(ctx, running)))
	for range 2 {
		require.NoError(t, with(nil).ConfirmKeyStore(ctx, countersign.ConfirmKeyStore{Keys: keys, Operator: "op"}))
	}
	erased, err = readErased(ctx, running)
	require.NoError(t, err)
	assert.Equal(t, []bool{true, true}, erased)

	require.ErrorIs(t, running.ConfirmKeyStore(ctx, countersign.ConfirmKeyStore{Keys: other, Operator: "op"}), countersign.ErrRefused)
	require.NoError(t, running.ConfirmKeyStore(ctx, countersign.ConfirmKeyStore{Keys: other, Operator: "op", Replace: true}))
	require.NoError(t, errorOf(with(other).AppendEvents(ctx, notes("eve", 1))))
	requireUnusable(t, errorOf(readErased(ctx, running)))
	acts, err := running.ListActs(ctx, audit.ListActs{})
	require.NoError(t, err)
	assert.Len(t, acts.Acts, 2)
}

func TestBindingThatWasRolledBackIsMadeAgain(t *testing.T) {
	t.Parallel()
	medium := memory.NewMedium()
	db := memory.OpenWith(medium, &memory.Options{Keys: memory.New()})
	registerNote(t, db.Store)
	for _, end := range []error{errors.New("roll back"), nil} {
		require.Equal(t, end, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
			require.NoError(t, errorOf(tx.AppendEvents(ctx, notes("ann", 1))))
			return end
		}))
	}
	requireUnusable(t, errorOf(memory.Open(medium).AppendEvents(t.Context(), notes("bob", 1))))
}
