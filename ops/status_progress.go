package ops

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/store"
)

// hideProgress removes the progress of the read models that read events of hidden tenants. Together with the lag, it
// would tell how many events those tenants have. The result says which scopes of read models are hidden.
func hideProgress(ctx context.Context, db store.Backend, places []backlog.Place) (map[countersign.Scope]bool, error) {
	if port.IsUnwrapped(db) || !slices.ContainsFunc(places, backlog.Place.IsReadModel) {
		return nil, nil
	}
	v, err := record.NewView(ctx, storeOf(db))
	if err != nil {
		return nil, err
	}
	isHidden := map[countersign.Scope]bool{}
	for i, p := range places {
		switch p.Kind {
		case ProjectionPlace: // it reads the owners of all tenants
			isHidden[p.Scope], err = v.IsLimited(ctx)
		case ObserverPlace:
			isHidden[p.Scope], err = v.Hides(ctx, p.Scope.Namespace)
		}
		if err != nil {
			return nil, err
		}
		if isHidden[p.Scope] {
			places[i].CatchingUp = false
			places[i].Progress = 0
		}
	}
	return isHidden, nil
}
