package ops

import (
	"context"
	"slices"

	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/store"
)

// hideProgress removes the progress of the read models that read events of hidden tenants. Together with the lag, it
// would tell how many events those tenants have.
func hideProgress(ctx context.Context, db store.Backend, places []backlog.Place) error {
	if port.IsUnwrapped(db) || !slices.ContainsFunc(places, func(p backlog.Place) bool { return p.CatchingUp }) {
		return nil
	}
	v, err := record.NewView(ctx, storeOf(db))
	if err != nil {
		return err
	}
	for i, p := range places {
		isHidden, err := v.Hides(ctx, p.Scope.Namespace) // the feed of projections has a namespace that is no tenant's
		if err != nil {
			return err
		}
		if isHidden {
			places[i].CatchingUp = false
			places[i].Progress = 0
		}
	}
	return nil
}
