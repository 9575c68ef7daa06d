package lease

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/internal/isolation"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/claims/search"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A remoteIsolation keeps the [isolation.State] of a remote worker for one claim. The calls of such a worker can go to
// any server, so all that it knows comes from the database. A job that must run alone is on its last chance.
//
// # Steps
//
//  1. The first round reads the worker's [schema.Isolation] together with its candidates. Mostly there is none, and no
//     candidate is risky. The claim then reads and writes nothing else.
//  2. If there is one, the claim reads the jobs that it names, and forgets those that have ended.
//  3. If a candidate is on its last chance, the claim reads the leases of the scope, to learn whether the worker runs
//     anything.
//  4. The rule asks [claim.admitRemote] for each pick.
//  5. If the isolation has changed, the claim writes it with its leases, provided that no other claim has changed it
//     since step 1.
//
// # Invariants
//
//   - Whether a job runs is decided by its own row. So settlements and expiries need not know about isolation, and an
//     outdated row holds nobody up.
//   - Step 5 keeps two risky jobs from going to one worker. Step 1 follows the locks of the kinds, so a claim also sees
//     every earlier claim from these. Only an ordinary job of another kind, which the same worker claims at the same
//     moment, can still join a last chance. To prevent that, every claim would have to lock a row.
type remoteIsolation struct {
	schema.Isolation // as the claim will leave it

	stored  schema.Isolation // as step 1 has found it
	hasJobs *bool            // the result of step 3, or nil before it

	// picked counts the picks of the current round by risk.
	picked [isolation.Alone + 1]int
}

// errIsolationChanged rolls a claim back that must begin again, because another claim of its worker was faster.
var errIsolationChanged = errors.New("engine: another claim has changed the worker's isolation")

var (
	leaseOfJob     = table.With(schema.OccurrenceAt, table.Show("queue_key number phase at epoch worker ended_at"))
	holdersOfLease = table.With(jobqueue.DueAfter, table.Show("queue_key number phase at worker"))
)

// isIsolated reports whether the claim is for a remote worker whose risky jobs must be kept apart: see
// [remoteIsolation].
func (c *claim) isIsolated() bool { return c.Remote != nil && c.Remote.isIsolated }

// readIsolation has steps 2 and 3. found is the result of step 1, and nil in later rounds.
func (c *claim) readIsolation(ctx context.Context, tx driver.Tx, found *schema.Isolation) error {
	if !c.isIsolated() {
		return nil
	}
	s := &c.isolation
	clear(s.picked[:])
	if found != nil {
		s.stored = *found
		if err := c.keepCurrent(ctx, tx, s.stored); err != nil {
			return err
		}
	}
	if s.hasJobs != nil || c.isolationState().HasAlone || !slices.ContainsFunc(c.kinds, (*claimKind).offersLastChance) {
		return nil
	}
	hasJobs, err := c.workerHasJobs(ctx, tx)
	s.hasJobs = &hasJobs
	return err
}

// keepCurrent takes over what still holds of a stored isolation.
func (c *claim) keepCurrent(ctx context.Context, tx driver.Tx, stored schema.Isolation) error {
	s := &c.isolation
	if clockjump.IsAhead(time.UnixMicro(stored.QuietSince), c.now) {
		stored.QuietSince = c.now.UnixMicro()
	}
	if clockjump.IsAhead(time.UnixMicro(stored.DrainsUntil), c.now) {
		stored.DrainsUntil = 0
	}
	s.QuietSince = stored.QuietSince
	jobs := table.Find(leaseOfJob)
	for _, job := range []schema.JobLease{stored.Suspect, stored.LastChance, stored.Awaited} {
		if job != (schema.JobLease{}) {
			jobs.Add(schema.OccurrenceRowAt(job.Queue, job.Number))
		}
	}
	if jobs.LookUps.Len() == 0 {
		return nil
	}
	if err := tx.Read(ctx, &jobs.Read); err != nil {
		return err
	}
	now := c.now.UnixMicro()
	for row := range jobs.Each {
		job := schema.JobLease{Queue: row.Queue, Number: row.Number}
		isUnclaimed := row.Phase == schema.Leased && row.At <= now
		if job == stored.Awaited && isUnclaimed && now < stored.DrainsUntil {
			s.Awaited = job
			s.DrainsUntil = stored.DrainsUntil
		}
		if !c.isRunning(row) {
			continue
		}
		job.Epoch = row.Epoch
		if row.IsStopping() { // the cancellation has raised it
			job.Epoch--
		}
		switch job {
		case stored.Suspect:
			s.Suspect = job
		case stored.LastChance:
			s.LastChance = job
		}
	}
	return nil
}

// isRunning reports whether the claim's worker may be running a job.
func (c *claim) isRunning(job schema.OccurrenceRow) bool {
	isLeased := job.Phase == schema.Leased || job.IsStopping()
	return isLeased && job.Worker == c.request.Worker && job.At > c.now.UnixMicro()
}

// workerHasJobs is step 3. No index has the workers, because every job would pay for it.
func (c *claim) workerHasJobs(ctx context.Context, tx driver.Tx) (bool, error) {
	view, err := jobqueue.ReadAll(ctx, tx, c.request.Scope)
	if err != nil {
		return false, err
	}
	leased := table.Find(holdersOfLease)
	stopping := table.Find(jobqueue.StoppingOfTrigger)
	live := search.LowerBounds{schema.LeasedSection: {At: c.now.UnixMicro()}}
	for _, k := range view.Triggers {
		leased.Add(live.LookUp(k, schema.LeasedSection))
		stopping.Add(k.StoppingAt(c.now))
	}
	if err := tx.Read(ctx, &leased.Read, &stopping.Read); err != nil {
		return false, err
	}
	return slices.ContainsFunc(leased.Rows(), c.isRunning) || slices.ContainsFunc(stopping.Rows(), c.isRunning), nil
}

// offersLastChance reports whether the rule can ask for a job of the kind that must run alone.
func (k *claimKind) offersLastChance() bool {
	return k.lane.HasRoom() && slices.ContainsFunc(k.lane.Candidates, func(job queuerules.Candidate) bool {
		return job.Attempt < k.lane.Settings.AttemptLimit && k.riskOf(job) == isolation.Alone
	})
}

func (s *remoteIsolation) isDraining() bool { return s.Awaited != (schema.JobLease{}) }

// isolationState describes the worker with the picks of the current round.
func (c *claim) isolationState() isolation.State {
	s := &c.isolation
	return isolation.State{
		HasAlone:   s.LastChance != (schema.JobLease{}) || s.picked[isolation.Alone] > 0,
		HasSuspect: s.Suspect != (schema.JobLease{}) || s.picked[isolation.Suspect] > 0,
		IsDraining: s.isDraining(),
		IsDrained:  c.isDrained(),
	}
}

// admitRemote is step 4. It reports whether a job may run beside the others of the worker.
func (c *claim) admitRemote(job schema.JobLease, risk isolation.Risk) bool {
	verdict := c.isolationState().Decide(risk)
	if verdict == isolation.Drain {
		c.drainFor(job)
	}
	if verdict != isolation.Run {
		c.Remote.WasRefused = true
		return false
	}
	c.isolation.picked[risk]++
	return true
}

// isDrained reports whether a job can run alone. Jobs that have run for a whole lease are not waited for.
func (c *claim) isDrained() bool {
	s := &c.isolation
	if len(c.claimed) > 0 || slices.Max(s.picked[:]) > 0 || s.hasJobs == nil {
		return false
	}
	patience := min(cmp.Or(c.request.Lease, occurrence.DefaultLease), occurrence.MaxLease)
	hasWaited := s.QuietSince != 0 && c.now.UnixMicro()-s.QuietSince >= patience.Microseconds()
	return !*s.hasJobs || hasWaited
}

// drainFor keeps other jobs from the worker, until somebody takes this one or the worker stops asking for it.
func (c *claim) drainFor(job schema.JobLease) {
	s := &c.isolation
	s.Awaited = cmp.Or(s.Awaited, job)
	s.QuietSince = cmp.Or(s.QuietSince, c.now.UnixMicro())
	if s.DrainsUntil < c.now.Add(2*jobhost.AskAgain).UnixMicro() { // not each poll has to write
		s.DrainsUntil = c.now.Add(4 * jobhost.AskAgain).UnixMicro()
	}
}

// trackIsolatedLease records in the worker's isolation that the claim has leased a job with the given risk.
func (c *claim) trackIsolatedLease(job schema.JobLease, risk isolation.Risk) {
	s := &c.isolation
	if risk == isolation.Alone {
		s.LastChance = job
		s.Awaited = schema.JobLease{}
		s.DrainsUntil = 0
		return
	}
	if risk == isolation.Suspect {
		s.Suspect = job
	}
	s.QuietSince = 0
	if s.isDraining() { // for a later candidate of this round
		s.QuietSince = c.now.UnixMicro()
	}
}

// storeIsolation is step 5.
func (c *claim) storeIsolation(ctx context.Context, tx driver.Tx) error {
	s := &c.isolation
	if s.Isolation == s.stored {
		return nil
	}
	current, err := txn.ReadProperty(ctx, tx, schema.LockProperty, c.Remote.property)
	if err != nil {
		return err
	}
	worker := schema.DecodeWorker(current).Seen(c.request.Scope, c.request.Worker, c.now)
	if worker.Isolation != s.stored {
		return errIsolationChanged
	}
	worker.Isolation = s.Isolation
	row := worker.Row()
	if worker.Isolation == (schema.Isolation{}) && worker.Stream == "" {
		return tx.Write(ctx, table.Delete(schema.PropertyTable, row).Write)
	}
	return txn.WriteProperty(ctx, tx, row.Name, current, row.Value)
}
