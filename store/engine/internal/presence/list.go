package presence

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// streamReportLife is [port.ReportLife] for the stream of a remote worker, which its server confirms far less often.
const streamReportLife = 2 * port.ConfirmInterval

// List is [inspect.Reader.ListProcesses].
func List(ctx context.Context, db driver.Reader, now time.Time, after string) (page []inspect.Process, next string, err error) {
	rows, next, err := jobqueue.ReadWorkers(ctx, db, schema.WorkersPrefix, after)
	for _, row := range rows {
		switch w := schema.DecodeWorker(row.Value); {
		case w.IsAbandoned(now): // whether or not anybody has deleted it yet
		case w.Process != nil:
			page = append(page, decodeProcess(w, now))
		case w.Stream != "":
			page = append(page, decodeRemote(w, now))
		}
	}
	return page, next, err
}

func decodeProcess(w schema.Worker, now time.Time) inspect.Process {
	stored := w.Process
	p := inspect.Process{
		Instance: stored.Instance, Name: stored.Name, Host: stored.Host, PID: stored.PID, Version: stored.Version, Library: stored.Library,
		SeenAt: w.SeenAt, IsSilent: w.IsSilent(now), Workers: stored.Workers, HasMoreWorkers: stored.HasMoreWorkers,
	}
	for _, d := range stored.Duties {
		p.Duties = append(p.Duties, d.Decode())
	}
	return p
}

// decodeRemote returns the duties of the open streams, or those of all streams if the worker is silent.
func decodeRemote(w schema.Worker, now time.Time) inspect.Process {
	var open, ended []port.Duty
	for _, s := range w.OpenStreams() {
		duty := port.Duty{Kind: port.JobDuty, Scope: w.Scope(), IsPartial: true} // its server has not told what it claims
		if s.Duty != nil {
			duty = s.Duty.Decode()
		}
		if s.HasLeft || now.Sub(s.SeenAt).Abs() > streamReportLife {
			ended = append(ended, duty)
		} else {
			open = append(open, duty)
		}
	}
	p := inspect.Process{Name: w.Name, IsRemote: true, SeenAt: w.SeenAt, Duties: port.MergeDuties(open), Workers: []string{w.Name}}
	if len(open) == 0 {
		p.IsSilent = true
		p.Duties = port.MergeDuties(ended)
	}
	return p
}
