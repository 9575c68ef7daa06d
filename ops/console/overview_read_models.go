package console

import (
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/ops"
)

// readModelsKind stands for a kind of places in the link of the overview that has both projections and observers.
const readModelsKind = "read_models"

const readModelsTitle = "Read models"

var readModelsLink = link("page", "overview", "kind", readModelsKind)

// isOfKind reports whether a place belongs on the overview of a kind. The empty kind is all.
func isOfKind(p ops.Place, kind string) bool {
	return kind == "" || p.Kind == kind || (kind == readModelsKind && backlog.Place(p).IsReadModel())
}

// HasReadModels reports whether the section is that of the projections, or that of the observers.
func (s section) HasReadModels() bool { return backlog.Place{Kind: s.Kind}.IsReadModel() }

// addProgress keeps the progress of the tenant that is furthest behind.
func (g *group) addProgress(p ops.Place) {
	if p.CatchingUp && (!g.CatchingUp || p.Progress < g.Progress) {
		g.CatchingUp = true
		g.Progress = p.Progress
	}
}

// Lag returns the cell with a read model's lag.
func (g *group) Lag() button {
	cell := g.Cell(g.Waiting, "waiting")
	cell.Label = backlog.Place(g.Place).MarkEstimate(cell.Label)
	return cell
}

// Percentage returns the text beside the progress bar.
func (g *group) Percentage() string { return backlog.Place(g.Place).DescribeProgress() }

// HasCaughtUp reports whether the group is a read model for which nothing waits.
func (g *group) HasCaughtUp() bool { return backlog.Place(g.Place).HasCaughtUp() }
