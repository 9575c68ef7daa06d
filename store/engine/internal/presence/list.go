package presence

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// streamReportLife is [registry.ReportLife] for the stream of a remote worker, which its server confirms far less
// often.
const streamReportLife = 2 * registry.ConfirmInterval

// List implements [inspect.Port].ListProcesses.
func List(ctx context.Context, db driver.Reader, now time.Time, after string) (page []inspect.Process, next string, err error) {
	rows, next, err := jobqueue.ReadWorkers(ctx, db, schema.WorkersPrefix, after)
	for _, row := range rows {
		switch w := schema.DecodeWorker(row.Value); {
		case w.IsAbandoned(now): // whether or not anybody has deleted it yet
		case w.Process != nil:
			page = append(page, decodeProcess(w, now))
		case w.Stream != "":
			page = append(page, decodeRemote(w, now)...)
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

// decodeRemote returns a process for each origin of the open streams, or of all streams if the worker is silent. Processes that share
// a worker's name can have different versions.
func decodeRemote(w schema.Worker, now time.Time) []inspect.Process {
	streams := slices.DeleteFunc(slices.Clone(w.Streams), func(s schema.WorkerStream) bool {
		return s.HasLeft || now.Sub(s.SeenAt).Abs() > streamReportLife
	})
	isSilent := len(streams) == 0
	if isSilent {
		streams = w.Streams
	}
	var processes []inspect.Process
	indexOf := map[schema.Origin]int{}
	for _, s := range streams {
		o := s.Origin
		if _, isKnown := indexOf[o]; !isKnown {
			indexOf[o] = len(processes)
			processes = append(processes, inspect.Process{
				Name: w.Name, Program: o.Program, Host: o.Host, PID: o.PID, Version: o.Version, Library: o.Library,
				IsRemote: true, IsSilent: isSilent, Workers: []string{w.Name},
			})
		}
		p := &processes[indexOf[o]]
		p.Duties = registry.MergeDuties(append(p.Duties, dutyOfStream(w, s)))
		if s.SeenAt.After(p.SeenAt) {
			p.SeenAt = s.SeenAt
		}
	}
	return processes
}

func dutyOfStream(w schema.Worker, s schema.WorkerStream) registry.Duty {
	if s.Duty == nil { // its server has not told what it claims
		return registry.Duty{Kind: registry.JobDuty, Scope: w.Scope(), IsPartial: true}
	}
	return s.Duty.Decode()
}
