package console

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/operating/processtext"
	"github.com/countersign/countersign/ops"
)

const processesLink = "?page=processes"

// How much a row of the page shows of what a process handles.
const (
	maxDutiesInRow = 10
	maxNamesInDuty = 50
)

// A processesPage is the data of processes.html.
type processesPage struct {
	Now       time.Time
	Notes     []string
	Processes []processRow
	Pager     pager
}

type processRow struct {
	ops.Process
	Handles    []string
	MoreDuties int
}

func showProcesses(r *request) (response, error) {
	list, err := r.store.processes(r.Context())
	if err != nil {
		return response{}, err
	}
	data := processesPage{Now: list.Now}
	for _, note := range processtext.Notes(list) {
		data.Notes = append(data.Notes, capitalise(note))
	}
	var shown []ops.Process
	shown, data.Pager = pageOf(list.Processes, r.query.Get("from"), processesLink)
	for _, p := range shown {
		row := processRow{Process: p, MoreDuties: max(len(p.Duties)-maxDutiesInRow, 0)}
		for _, d := range p.Duties[:len(p.Duties)-row.MoreDuties] {
			row.Handles = append(row.Handles, processtext.Duty(d, maxNamesInDuty))
		}
		data.Processes = append(data.Processes, row)
	}
	return response{template: "processes", title: "Processes", section: processesLink, data: data}, nil
}

func (s operatorStore) processes(ctx context.Context) (ops.ProcessList, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	return ops.ReadProcesses(ctx, s.db)
}

// adviseOnRunner adds to the advice who should do the work of a place at which nothing is running.
func (d *diagnosis) adviseOnRunner(f *finding, p ops.Place) {
	check := "Check that " + d.group.words.runner + " is running."
	switch {
	case p.Kind == ops.GatePlace || p.Kind == ops.ErasurePlace || p.Kind == ops.NewJobsPlace: // these don't say whether a process handles them
		f.Advice += check
		return
	case p.NoListedProcess:
		f.Advice += "No listed process handles it. " + check + " Calls of RunDue or CatchUp are not listed."
		if p.Kind == ops.ObserverPlace {
			f.Advice += " If you have removed or renamed the observer, end this with the command drop-observer."
		}
	default:
		f.Advice += "A listed process may take it, but has not. It can be busy with other work, hang, or have just died: see its log."
	}
	if !d.store.hasTenant() {
		f.Buttons = append(f.Buttons, button{Label: "See processes", URL: processesLink})
	}
}
