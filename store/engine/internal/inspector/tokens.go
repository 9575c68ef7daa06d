package inspector

import (
	"context"
	"encoding/json"
	"math"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/inspector/history"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	allEvidence     = table.NewQuery(schema.EvidenceTable, "", "message_key")
	listedEvidence  = table.NewQuery(schema.EvidenceTable, "listed", "message_key")
	waitingEvidence = table.NewQuery(schema.EvidenceTable, "", "waiting_at message_key")
	expiringLast    = table.NewQuery(schema.EvidenceTable, "", "expires_at message_key", table.Reversed)

	pendingIDs = table.With(pendingAfter, table.Show("owner_key phase accepted_at effect_id"))
	effectIDs  = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id", table.Show("owner_key effect_id"))
	newestIDs  = table.With(effectIDs, table.Reversed) // the keys of owners follow the time of their creation
)

// storeID returns "" if nothing was ever claimed, and so no key was given out.
func (in *inspector) storeID(ctx context.Context) (string, error) {
	return txn.ReadProperty(ctx, in.db, schema.PropertyByName, schema.IDProperty)
}

// A rowSearch looks for a token in the first rows of a query.
type rowSearch[R any] struct {
	query *table.Query[R]
	after R
	limit int
}

// findInRows returns the first subjects that match finds in a page of some searches. A reversed query has no second page.
func findInRows[R any](ctx context.Context, db driver.Reader, searches []rowSearch[R], match func([]R) ([]countersign.Subject, error)) ([]countersign.Subject, error) {
	for _, s := range searches {
		for s.limit > 0 {
			read := table.Find(s.query, s.after)
			read.Limit = min(s.limit, table.PageRows)
			if err := db.Read(ctx, &read.Read); err != nil {
				return nil, err
			}
			rows := read.Rows()
			if found, err := match(rows); err != nil || len(found) > 0 {
				return found, err
			}
			if len(rows) < read.Limit {
				break
			}
			s.limit -= len(rows)
			s.after = rows[len(rows)-1]
		}
	}
	return nil, nil
}

// FindDeliveryByToken implements [inspect.Reader]. The latest finished records are those that expire last.
func (in *inspector) FindDeliveryByToken(ctx context.Context, req inspect.FindToken) ([]countersign.Subject, error) {
	long := time.UnixMicro(1) // ago; the zero time would be no value
	searches := []rowSearch[schema.EvidenceRow]{
		{listedEvidence, schema.EvidenceRow{Listed: string(ack.EffectIndeterminate)}, req.Unfinished},
		{waitingEvidence, schema.EvidenceRow{WaitingAt: long}, req.Unfinished},
		{listedEvidence, schema.EvidenceRow{Listed: string(ack.EffectConfirmed)}, req.Unfinished},
		{listedEvidence, schema.EvidenceRow{Listed: string(ack.TerminalFailure)}, req.Finished},
		{expiringLast, schema.EvidenceRow{ExpiresAt: long}, min(req.Finished, table.PageRows)},
	}
	if req.Finished > table.PageRows {
		searches = append(searches, rowSearch[schema.EvidenceRow]{allEvidence, schema.EvidenceRow{}, req.Finished})
	}
	return findInRows(ctx, in.db, searches, func(rows []schema.EvidenceRow) ([]countersign.Subject, error) {
		return deliveriesWithToken(rows, req.Token), nil
	})
}

func deliveriesWithToken(rows []schema.EvidenceRow, token string) (found []countersign.Subject) {
	for _, row := range rows {
		r, err := row.Decode(time.Time{})
		if err == nil && (r.ProviderKey == token || r.Evidence == token) { // Verify reports a damaged record
			found = append(found, countersign.NewSubject(countersign.DeliverySubject, r.Key))
		}
	}
	return found
}

// FindEffectByToken implements [inspect.Reader]. Published effects have no index by time, so the latest ones are those
// of the newest owners.
func (in *inspector) FindEffectByToken(ctx context.Context, req inspect.FindToken) ([]countersign.Subject, error) {
	storeID, err := in.storeID(ctx)
	if err != nil {
		return nil, err
	}
	first := schema.EffectRow{Owner: math.MinInt64, Phase: schema.EffectQueued}
	searches := []rowSearch[schema.EffectRow]{{pendingIDs, first, req.Unfinished}, {newestIDs, first, min(req.Finished, table.PageRows)}}
	if req.Finished > table.PageRows {
		searches = append(searches, rowSearch[schema.EffectRow]{effectIDs, first, req.Finished})
	}
	return findInRows(ctx, in.db, searches, func(rows []schema.EffectRow) (found []countersign.Subject, err error) {
		if req.Kind != inspect.PublicationID {
			rows = slices.DeleteFunc(slices.Clone(rows), func(row schema.EffectRow) bool { return row.ID != req.Token })
		}
		owners, err := schema.OwnersOf(ctx, in.db, ownerNames, rows)
		for _, row := range rows {
			owner := owners[row.Owner].ID
			if owner != "" && (row.ID == req.Token || relayrules.PublicationID(storeID, owner, row.ID) == req.Token) {
				found = append(found, countersign.NewSubject(countersign.EffectSubject, owner, row.ID))
			}
		}
		return found, err
	})
}

var (
	receiptNames = table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence", "", table.Show("event_store namespace occurrence effect"))
	someResults  = table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence effect", "", table.MaxBytes(mostAnswerBytes))
)

// kindsOfSteps are the kinds of receipts that are named after a step with a key.
var kindsOfSteps = []jobstep.Kind{jobstep.Call, jobstep.FlowStep, jobstep.Result}

// jobsOfPage is large because each page asks all triggers of all queues again.
const jobsOfPage = 5_000

const (
	receiptsOfShortJob  = 100     // that are read of each job at first
	mostStepsOfLongJobs = 200_000 // of each kind of receipts, in the other jobs of one page together
	mostNamesOfTrigger  = 32      // that are tried for a step which has stored nothing
)

// A jobSearch looks for a token among jobs.
type jobSearch struct {
	*inspector
	inspect.FindToken
	store string // its id

	// A step that has only failed has given out its key, and has no receipt with its name. So the search ends with the names that the
	// other jobs of each trigger have.
	names      map[string][]string
	unfinished []unfinishedJob
}

// An unfinishedJob can have a step that has stored nothing.
type unfinishedJob struct {
	occurrence.Occurrence     // only its id and its trigger
	lastRound             int // the latest round of which a flow has stored a step; 0 unless it has continued
}

// keysOf returns the keys that some names of steps can have now. The current round may not have stored a step yet.
func (j unfinishedJob) keysOf(names []string) (keys []string) {
	if j.lastRound == 0 {
		return names
	}
	for _, name := range names {
		keys = append(keys, flowstore.StepKey(j.lastRound, name), flowstore.StepKey(j.lastRound+1, name))
	}
	return keys
}

// FindJobByToken implements [inspect.Reader].
func (in *inspector) FindJobByToken(ctx context.Context, scopes []countersign.Scope, req inspect.FindToken) ([]countersign.Subject, error) {
	storeID, err := in.storeID(ctx)
	if err != nil || storeID == "" {
		return nil, err
	}
	s := &jobSearch{inspector: in, FindToken: req, store: storeID, names: map[string][]string{}}
	for _, state := range []occurrence.State{occurrence.Quarantined, occurrence.InProgress, occurrence.Waiting, occurrence.Completed, occurrence.Cancelled} {
		if found, err := s.searchState(ctx, scopes, state); err != nil || len(found) > 0 {
			return found, err
		}
	}
	for _, o := range s.unfinished {
		if s.hasKey(o.Occurrence, o.keysOf(s.names[o.Trigger])) {
			return []countersign.Subject{subjectOfJob(o.ID)}, nil
		}
	}
	return nil, nil
}

func (s *jobSearch) searchState(ctx context.Context, scopes []countersign.Scope, state occurrence.State) ([]countersign.Subject, error) {
	isFinished := state == occurrence.Completed || state == occurrence.Cancelled
	req := inspect.ListJobs{Scopes: scopes, State: state, Newest: isFinished}
	left := s.Unfinished
	if isFinished {
		left = s.Finished
	}
	for left > 0 {
		req.Limit = min(left, jobsOfPage)
		page, err := s.listForToken(ctx, req)
		if err != nil {
			return nil, err
		}
		if requests := requestsOf(page.Occurrences, s.Token); len(requests) > 0 {
			return requests, nil
		}
		jobs := slices.DeleteFunc(page.Occurrences, func(o occurrence.Occurrence) bool { return o.Epoch == 0 }) // no handler has seen it
		for some := range slices.Chunk(jobs, table.PageRows) {
			if found, err := s.searchJobs(ctx, some); err != nil || len(found) > 0 {
				return found, err
			}
		}
		if page.Next == "" {
			break
		}
		left -= req.Limit
		req.After = page.Next
	}
	return nil, nil
}

// A firstPage is the beginning of a state's list, as a search for a token has read it.
type firstPage struct {
	occurrence.Page
	scopes []countersign.Scope
	limit  int
}

// listForToken is ListJobs that keeps the first page of each state. A text that is no known key is next searched for as evidence,
// among the first of the same jobs, and each list asks all triggers of all queues.
//
// A page that is cut from a longer one has no Next. Only the last page of a search is shorter than [jobsOfPage].
func (in *inspector) listForToken(ctx context.Context, req inspect.ListJobs) (occurrence.Page, error) {
	if req.After != "" {
		return in.ListJobs(ctx, req)
	}
	first := in.firstPages[req.State]
	if first.limit < req.Limit || !slices.Equal(first.scopes, req.Scopes) {
		page, err := in.ListJobs(ctx, req)
		if err != nil {
			return page, err
		}
		first = firstPage{Page: page, scopes: req.Scopes, limit: req.Limit}
		if in.firstPages == nil {
			in.firstPages = map[occurrence.State]firstPage{}
		}
		in.firstPages[req.State] = first
	}
	page := occurrence.Page{Occurrences: slices.Clone(first.Occurrences[:min(len(first.Occurrences), req.Limit)])}
	if req.Limit == first.limit {
		page.Next = first.Next
	}
	return page, nil
}

func (s *jobSearch) searchJobs(ctx context.Context, jobs []occurrence.Occurrence) ([]countersign.Subject, error) {
	if s.Kind == inspect.GlobalID {
		at := slices.IndexFunc(jobs, func(o occurrence.Occurrence) bool { return jobstep.GlobalID(s.store, o.ID) == s.Token })
		if at < 0 {
			return nil, nil
		}
		return []countersign.Subject{subjectOfJob(jobs[at].ID)}, nil
	}
	steps, err := s.readSteps(ctx, jobs)
	if err != nil {
		return nil, err
	}
	if s.Kind == inspect.ProviderKey {
		return s.findKey(jobs, steps), nil
	}
	return s.findEvidence(ctx, jobs, steps)
}

// A stepName is what the key of a receipt says about a step.
type stepName struct {
	name   string
	isCall bool
}

// readSteps returns the steps of some jobs, by the jobs' ids. A call can be there twice.
func (s *jobSearch) readSteps(ctx context.Context, jobs []occurrence.Occurrence) (map[string][]stepName, error) {
	keys, err := s.readReceiptKeys(ctx, jobs, receiptsOfShortJob)
	if err != nil {
		return nil, err
	}
	steps := map[string][]stepName{}
	var long []occurrence.Occurrence
	for _, o := range jobs {
		if len(keys[o.ID]) == receiptsOfShortJob {
			long = append(long, o)
			continue
		}
		for _, effect := range keys[o.ID] {
			if kind, name, _ := jobstep.Parse(effect); slices.Contains(kindsOfSteps, kind) {
				steps[o.ID] = append(steps[o.ID], stepName{name: name, isCall: kind == jobstep.Call})
			}
		}
	}
	return steps, s.addStepsOfLongJobs(ctx, long, steps)
}

// addStepsOfLongJobs reads only the steps of some jobs. Of a flow, it reads those of the current and the previous round.
func (s *jobSearch) addStepsOfLongJobs(ctx context.Context, jobs []occurrence.Occurrence, steps map[string][]stepName) error {
	starts := map[jobstep.Kind][]receipt.Key{}
	var flows []occurrence.ReadOccurrence
	for _, o := range jobs {
		starts[jobstep.Call] = append(starts[jobstep.Call], jobstep.Key(o.Scope, o.ID, jobstep.Call, ""))
		if jobstep.IsFlow(o.Trigger) {
			flows = append(flows, occurrence.ReadOccurrence{Scope: o.Scope, ID: o.ID})
		} else {
			starts[jobstep.Result] = append(starts[jobstep.Result], jobstep.Key(o.Scope, o.ID, jobstep.Result, ""))
		}
	}
	rounds, err := history.ReadRounds(ctx, s.db, flows)
	if err != nil {
		return err
	}
	for _, flow := range flows {
		starts[jobstep.FlowStep] = append(starts[jobstep.FlowStep], history.StartOfRound(flow, rounds[flow.ID].Number-1))
	}
	for _, kind := range kindsOfSteps {
		byJob, err := history.ReadNames(ctx, s.db, kind, starts[kind], mostStepsOfLongJobs)
		if err != nil {
			return err
		}
		for id, names := range byJob {
			for _, name := range names {
				steps[id] = append(steps[id], stepName{name: name, isCall: kind == jobstep.Call})
			}
		}
	}
	return nil
}

func (s *jobSearch) readReceiptKeys(ctx context.Context, jobs []occurrence.Occurrence, limit int) (map[string][]string, error) {
	if len(jobs) == 0 {
		return nil, nil
	}
	read := table.Find(receiptNames)
	read.Limit = limit
	for _, o := range jobs {
		read.Add(receipt.Receipt{Key: receipt.Key{Namespace: jobstep.Namespace(o.Scope), Occurrence: o.ID}})
	}
	if err := s.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	effects := map[string][]string{}
	for row := range read.Each {
		effects[row.Key.Occurrence] = append(effects[row.Key.Occurrence], row.Key.Effect)
	}
	return effects, nil
}

func (s *jobSearch) findKey(jobs []occurrence.Occurrence, steps map[string][]stepName) []countersign.Subject {
	for _, o := range jobs {
		job := unfinishedJob{Occurrence: occurrence.Occurrence{ID: o.ID, Trigger: o.Trigger}}
		var names, calls []string
		for _, step := range steps[o.ID] {
			names = append(names, step.name)
			if step.isCall {
				calls = append(calls, step.name)
			}
			round, name := flowstore.ParseStepKey(step.name)
			if round > 1 || name == flowstore.ContinuedName {
				job.lastRound = max(job.lastRound, round)
			}
			if known := s.names[o.Trigger]; len(known) < mostNamesOfTrigger && !slices.Contains(known, name) {
				s.names[o.Trigger] = append(known, name)
			}
		}
		if at := s.indexOfKey(o, calls); at >= 0 {
			return subjectsOfCall(o.ID, calls[at])
		}
		if s.hasKey(o, append(names, job.keysOf(quotedIn(o.LastError+" "+o.WaitsFor))...)) {
			return []countersign.Subject{subjectOfJob(o.ID)}
		}
		if o.State != occurrence.Completed {
			s.unfinished = append(s.unfinished, job)
		}
	}
	return nil
}

func (s *jobSearch) hasKey(o occurrence.Occurrence, steps []string) bool {
	return s.indexOfKey(o, steps) >= 0
}

func (s *jobSearch) indexOfKey(o occurrence.Occurrence, steps []string) int {
	if len(steps) == 0 {
		return -1
	}
	globalID := jobstep.GlobalID(s.store, o.ID)
	return slices.IndexFunc(steps, func(name string) bool { return jobstep.ProviderKey(globalID, name) == s.Token })
}

var quotedPattern = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)

// quotedIn returns the first quoted words of a text. The library quotes the name of a step in its errors.
func quotedIn(text string) (words []string) {
	const most = 4
	for _, quoted := range quotedPattern.FindAllString(text, most) {
		if word, err := strconv.Unquote(quoted); err == nil {
			words = append(words, word)
		}
	}
	return words
}

// findEvidence returns the first call that an operator has confirmed with the token, or whose result it is.
func (s *jobSearch) findEvidence(ctx context.Context, jobs []occurrence.Occurrence, steps map[string][]stepName) ([]countersign.Subject, error) {
	records := table.Find(evidenceByKey)
	results := table.Find(someResults)
	calls := 0
	for _, o := range jobs {
		for _, step := range steps[o.ID] {
			if !step.isCall || calls == table.PageRows {
				continue
			}
			calls++
			records.Add(evidenceRow(jobstep.CallKey(o.ID, step.name)))
			if s.Results {
				results.Add(receipt.Receipt{Key: jobstep.Key(o.Scope, o.ID, jobstep.Result, step.name)})
			}
		}
	}
	if calls == 0 {
		return nil, nil
	}
	if err := s.db.Read(ctx, &records.Read, &results.Read); err != nil {
		return nil, err
	}
	if found := deliveriesWithToken(records.Rows(), s.Token); len(found) > 0 {
		return found, nil
	}
	for _, r := range results.Rows() {
		opened := []receipt.Receipt{r}
		if s.sealer.OpenReceipts(ctx, opened) != nil { // a result that can't be decrypted must not fail the search for another one
			continue
		}
		if hasID(opened[0].Response, s.Token) {
			_, name, _ := jobstep.Parse(r.Key.Effect)
			return subjectsOfCall(r.Key.Occurrence, name), nil
		}
	}
	return nil, ctx.Err()
}

// hasID reports whether a result is this id, or is an object with it in the field "id".
func hasID(result []byte, id string) bool {
	var text string
	if json.Unmarshal(result, &text) == nil {
		return text == id
	}
	var object struct{ ID string }
	return json.Unmarshal(result, &object) == nil && object.ID == id
}

func subjectOfJob(id string) countersign.Subject {
	return countersign.NewSubject(countersign.JobSubject, id)
}

func subjectsOfCall(job, name string) []countersign.Subject {
	return []countersign.Subject{subjectOfJob(job), countersign.NewSubject(countersign.DeliverySubject, jobstep.CallKey(job, name))}
}

// FindRequestsByKey implements [inspect.Reader]. The id of a request begins with its caller, so no index leads from its
// key to it.
func (in *inspector) FindRequestsByKey(ctx context.Context, key string, limit int) (found []countersign.Subject, err error) {
	collect := func(rows []schema.AnswerRow) ([]countersign.Subject, error) {
		limit -= len(rows)
		for _, row := range rows {
			if inspect.HasRequestKey(row.ID, key) {
				found = append(found, countersign.NewSubject(countersign.MessageSubject, row.Handler, row.ID))
			}
		}
		return nil, nil // other callers can have the same key
	}
	var after schema.AnswerRow
	for n := 0; n < mostGroups && limit > 0; n++ {
		next := table.Find(handlersAfter, after)
		next.Limit = 1
		if err := in.db.Read(ctx, &next.Read); err != nil {
			return nil, err
		}
		if next.Found.Len() == 0 || next.Row(0).Handler >= "[" { // the character after the capitals, with which routes begin
			break
		}
		after = next.Row(0)
		if !inspect.IsRoute(after.Handler) {
			continue
		}
		if _, err := findInRows(ctx, in.db, []rowSearch[schema.AnswerRow]{{messagesAfter, after, limit}}, collect); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// requestsOf returns the HTTP requests with a key that have recorded some of these jobs. That finds a recent request among any number
// of old ones.
func requestsOf(jobs []occurrence.Occurrence, key string) (found []countersign.Subject) {
	for _, o := range jobs {
		kind, names, err := o.Cause.Parse()
		if err == nil && kind == countersign.MessageSubject && inspect.HasRequestKey(names[1], key) {
			found = append(found, o.Cause)
		}
	}
	return found
}
