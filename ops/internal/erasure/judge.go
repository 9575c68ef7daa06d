package erasure

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
)

// A standing says what the walk does with a record. Several ways can lead to one, and the highest standing counts.
type standing int

const (
	unvisited standing = iota
	spared             // it is somebody else's, and the walk ends there
	listed             // an operator decides about it, and about all below it
	taken
)

// A verdict is a standing, and the sentence that explains it.
type verdict struct {
	standing standing
	why      string
}

// judge decides about a record that the walk has reached from above, which is nil for a root.
func (p *planner) judge(ctx context.Context, n, above *node) (verdict, error) {
	switch {
	case p.isOwn(n):
		return verdict{taken, whyLinked(n, above)}, nil
	case above != nil:
		return p.judgeBelow(n, above), nil
	case !p.hasID(n):
		return verdict{spared, "The id is only a part of its name."}, nil
	case p.isOfOtherTenant(n):
		return verdict{spared, whyOtherTenant}, nil
	case n.hasCommonID:
		return verdict{listed, "It has the id, but only in its name within an owner that has another id."}, nil
	}
	return p.judgeWithoutTenant(ctx, n)
}

func (p *planner) isID(m match) bool { return m == wholeMatch || m == partMatch && !p.query.WholeID }

func (p *planner) hasID(n *node) bool { return p.isID(n.match) || n.isFresh }

func (p *planner) isOfOtherTenant(n *node) bool {
	return p.query.Tenant != "" && n.tenant != "" && n.tenant != p.query.Tenant
}

// isOwn reports whether a record is the person's by itself, so that each search takes it.
func (p *planner) isOwn(n *node) bool {
	return p.hasID(n) && !n.hasCommonID && (p.query.Tenant == "" || n.tenant == p.query.Tenant)
}

// hasCommonID reports whether a subject is the effect of an owner that lacks the id. The effect's own id is unique only within that
// owner, and is often a word or a number that all owners use.
func (p *planner) hasCommonID(subject countersign.Subject) bool {
	if !strings.HasPrefix(string(subject), countersign.EffectSubject+"/") {
		return false
	}
	_, names, err := subject.Parse()
	return err == nil && !reserved.IsOwner(names[0]) && !p.isID(matchOf(names[:1], p.query.ID))
}

// judgeBelow decides about a record that only a link makes the person's.
func (p *planner) judgeBelow(n, above *node) verdict {
	link := whyLinked(n, above)
	switch {
	case above.lacksTenant && n.tenant == p.query.Tenant: // the one has the id, and the other the tenant
		return verdict{taken, link}
	case above.isKept:
		return verdict{spared, link + " An operator has said that that one is somebody else's."}
	case above.lacksTenant && p.isOfOtherTenant(n) && namesTenant(n.tenant):
		return verdict{spared, whyOtherTenant}
	case above.includes(n) || above.standing == listed:
		return verdict{above.standing, link}
	case p.isOfOtherTenant(n):
		return verdict{listed, link + " But it belongs to another tenant."}
	case p.hasID(n):
	case above.isShared():
		return verdict{listed, link + " But that has a unique key, and so can have worked for others too."}
	case (n.job != nil || n.newJob != nil) && n.match == noMatch && hasOtherID(n.names, p.query.ID):
		return verdict{listed, link + " But it is named after another id of the same form."}
	}
	return verdict{taken, link}
}

// namesTenant reports whether a namespace says whose a record is. The default one has the work of everybody who names none.
func namesTenant(namespace string) bool {
	return namespace != "" && namespace != countersign.DefaultScope().Namespace
}

// judgeWithoutTenant decides about a record that has the id and no tenant, when the erasure is limited to one. A request or a delivery
// belongs to the tenant of the records that name it as their cause.
func (p *planner) judgeWithoutTenant(ctx context.Context, n *node) (verdict, error) {
	if err := p.expand(ctx, n); err != nil {
		return verdict{}, err
	}
	own, other := p.findWitnesses(n)
	if cause := p.nodes[n.cause]; cause != nil && p.hasID(cause) { // if that is the tenant's, it takes this message
		if own, other := p.findWitnesses(cause); own == nil && other != nil {
			return verdict{spared, fmt.Sprintf("It was caused by %s, which has only worked for another tenant.", cause.subject)}, nil
		}
	}
	switch {
	case own != nil && other == nil:
		own.witnessOf = n
		return verdict{taken, fmt.Sprintf("It has the id, and has caused %s of this tenant.", own.subject)}, nil
	case own == nil && other != nil:
		return verdict{spared, fmt.Sprintf("It has caused %s of another tenant, and nothing of this one.", other.subject)}, nil
	case own != nil && p.isFoundAfterErasure(n): // without this one, a search would take n for the other tenant's
		own.witnessOf = n
	}
	n.lacksTenant = true
	return verdict{listed, "It has the id, but nothing says that it belongs to this tenant alone."}, nil
}

// findWitnesses returns a record of the query's tenant that n has caused, and one of another tenant. Each can be nil.
func (p *planner) findWitnesses(n *node) (own, other *node) {
	if !n.servesOneTenant() {
		return nil, nil
	}
	for _, below := range p.below[n.subject] {
		switch {
		case below.tenant == p.query.Tenant:
			own = below
		case namesTenant(below.tenant):
			other = below
		}
	}
	return own, other
}

// servesOneTenant reports whether all that a record has caused is the work of one request, or of one observer. An owner can have served
// any tenants in its life, and a cause that the application has named is the same text for namesakes.
func (n *node) servesOneTenant() bool {
	kind, _, err := n.subject.Parse()
	return err == nil && (kind == countersign.MessageSubject || kind == countersign.DeliverySubject || kind == countersign.PartitionSubject)
}

// postponeWitnesses moves each witness behind the record whose tenant it shows. Its erasure deletes its cause, and after a crash a
// search could then only list that record. The record keeps its id, so the witness is still found.
func (p *planner) postponeWitnesses() {
	for _, n := range slices.Clone(p.order) {
		if n.witnessOf == nil {
			continue
		}
		p.removeFromOrder(n)
		p.order = slices.Insert(p.order, slices.Index(p.order, n.witnessOf)+1, n)
	}
}

// holdBackWitness keeps a witness while a later search needs it to take or to list a record.
func (n *node) holdBackWitness() {
	if n.witnessOf.lacksTenant {
		if undecided := n.witnessOf.findListed(map[*node]bool{}); undecided != nil {
			n.holdBack("It stays until you have decided about %s, because it shows that this one may belong to the tenant.", undecided)
		}
		return
	}
	if stays := n.witnessOf.findStayingWithoutTenant(map[*node]bool{}); stays != nil {
		n.holdBack("It stays until %s is erased, because it shows that this one belongs to the tenant.", stays)
	}
}

// findListed returns the record or one below it that waits for a decision, or nil.
func (n *node) findListed(visited map[*node]bool) *node {
	if n.isListed {
		return n
	}
	if visited[n] {
		return nil
	}
	visited[n] = true
	for _, below := range n.children {
		if undecided := below.findListed(visited); undecided != nil {
			return undecided
		}
	}
	return nil
}

// findStayingWithoutTenant returns the record or one below it that has no tenant and must stay, or nil.
func (n *node) findStayingWithoutTenant(visited map[*node]bool) *node {
	if n.tenant != "" || visited[n] {
		return nil
	}
	visited[n] = true
	for _, below := range n.children {
		if staying := below.findStayingWithoutTenant(visited); staying != nil {
			return staying
		}
	}
	if n.needsErasure() && n.obstacle != "" {
		return n
	}
	return nil
}

func whyLinked(n, above *node) string {
	switch {
	case n.match == wholeMatch:
		return "It has the id."
	case n.match == partMatch:
		return "The id is a part of its name."
	case above == nil:
		return "It has run during the erasure."
	case above.includes(n):
		return fmt.Sprintf("It belongs to %s.", above.subject)
	case n.cause == "":
		return fmt.Sprintf("It is named after %s.", above.subject)
	}
	return fmt.Sprintf("It was caused by %s.", above.subject)
}

// isShared reports whether a job was only caused by the id, and has a unique key. Requests of others with that key are merged into it.
func (n *node) isShared() bool { return n.job != nil && n.match == noMatch && n.job.UniqueKey != "" }

// protectShared keeps the erasure from ending a job that others may be waiting for.
func (n *node) protectShared() {
	if n.isShared() && !record.HasEnded(n.job.Occurrence) && n.obstacle == "" {
		n.obstacle = obstacleShared
	}
}

// A match says how the names of a record have an id.
type match int

const (
	noMatch match = iota
	partMatch
	wholeMatch
)

func matchOf(names []string, id string) match {
	switch {
	case slices.Contains(names, id), slices.Contains(names, inspect.WithoutCaller(id)):
		return wholeMatch
	case slices.ContainsFunc(names, func(name string) bool { return inspect.HasCaller(name, id) }):
		return wholeMatch
	case slices.ContainsFunc(names, func(name string) bool { return inspect.HasPart(name, id) }):
		return partMatch
	}
	return noMatch
}

// namesOfSubject returns the ids in a subject that the application has chosen for one record. The names of handlers, gates and job
// kinds are not among them, and neither are the library's prefixes. An application can set any other text as a cause.
func namesOfSubject(s countersign.Subject) []string {
	kind, names, err := s.Parse()
	if err != nil {
		return []string{string(s)}
	}
	switch kind {
	case countersign.TriggerSubject:
		return nil
	case countersign.OwnerSubject:
		return []string{nameOfOwner(names[0])}
	case countersign.EffectSubject:
		return []string{nameOfOwner(names[0]), names[1]}
	case countersign.DeliverySubject:
		if job, _, isCall := jobstep.ParseCallKey(names[0]); isCall {
			return []string{job}
		}
		return []string{names[0][strings.Index(names[0], ":")+1:]}
	}
	return names[len(names)-1:]
}

func nameOfOwner(owner string) string {
	if id, hasNoKey := strings.CutPrefix(owner, reserved.OwnerOfMessage("")); hasNoKey {
		return id
	}
	return reserved.KeyOf(owner)
}

// namesOfJob returns the id and the keys of a job. For a child, these are its parent's id and its step.
func namesOfJob(job inspect.ErasableJob) []string {
	parent, step, isChild := jobstep.ParseChildID(job.IdempotencyID)
	switch {
	case job.Schedule != "" && inspect.IsNamed(job.Trigger, job.Schedule): // the schedule is named after its job kind
		return []string{job.LimitKey}
	case job.Schedule != "":
		return []string{job.Schedule, job.LimitKey}
	case isChild:
		_, step = flowstore.ParseStepKey(step)
		return []string{parent, step, job.UniqueKey, job.OrderKey, job.LimitKey}
	}
	return []string{job.IdempotencyID, job.UniqueKey, job.OrderKey, job.LimitKey}
}

// jobsNamedIn returns the jobs whose ids are parts of some names.
func jobsNamedIn(names []string) (jobs []countersign.Subject) {
	for _, name := range names {
		for part := range strings.FieldsFuncSeq(name, inspect.IsSeparator) {
			if len(part) == record.JobIDDigits && record.IsHex(part) {
				jobs = append(jobs, record.JobSubject(part))
			}
		}
	}
	return jobs
}

// namedIn returns the keys of the edges from the jobs and publications whose ids are parts of some names.
func namedIn(names []string) []countersign.Subject {
	keys := jobsNamedIn(names)
	for _, name := range names {
		for _, id := range inspect.UUIDsIn(name) {
			keys = append(keys, publicationKey(id))
		}
	}
	return keys
}

// publicationKey stands for an outbox message in the edges. Its receivers know only this id, which is a hash of its subject.
func publicationKey(id string) countersign.Subject { return countersign.Subject("publication " + id) }

var (
	digitRuns   = regexp.MustCompile(`[0-9]+`)
	addresses   = regexp.MustCompile(`[\pL\pN._%+-]+@[\pL\pN-]+(\.[\pL\pN-]+)+`)
	tokens      = regexp.MustCompile(`_[0-9A-Za-z]{10,}`) // as in cus_NffrFeUfNV2Hib
	generatedID = regexp.MustCompile(`^[A-Z2-7]{26}$`)    // by rand.Text, for a job that is recorded without an id
)

// shapeOf returns what "customer-7" and "customer-70" have in common, or two mail addresses.
func shapeOf(name string) string {
	name = addresses.ReplaceAllString(name, "ADDRESS")
	for _, id := range inspect.UUIDsIn(name) {
		name = strings.ReplaceAll(name, id, "0")
	}
	name = tokens.ReplaceAllString(name, "_0")
	return digitRuns.ReplaceAllString(name, "0")
}

// hasOtherID reports whether a name has a part with the shape of id. The names must not have id itself. The shape of a number or a UUID
// does not say whether it is that of a person or of an order, so no name has another such id. This is never a reason to erase.
func hasOtherID(names []string, id string) bool {
	shape := shapeOf(id)
	isBare := strings.TrimFunc(shape, func(r rune) bool { return r == '0' || inspect.IsSeparator(r) }) == ""
	return !isBare && slices.ContainsFunc(names, func(name string) bool { return inspect.HasPart(shapeOf(name), shape) })
}

func isNumber(id string) bool { return strings.Trim(id, "0123456789") == "" }

// isChosenName reports whether the application has chosen a name, and has not made it from the id of a job.
func isChosenName(name string) bool {
	return name != "" && !generatedID.MatchString(name) && len(jobsNamedIn([]string{name})) == 0
}

// A name that has the id only as a part can be somebody else's: "acme" is a part of "acme-north". An erasure can't be taken back, so
// such a record is only erased if the caller confirms the plan. The same goes for the records that only it leads to.

// markCertain marks the records that are the person's by more than a part of a name.
func (p *planner) markCertain() {
	for _, n := range p.order {
		if n.match == wholeMatch || n.isFresh || n.isCaller || n.isChosen {
			n.markCertain()
		}
	}
}

// markCertain marks a record, and what it includes or has caused. A cause is not enough to end a job whose name may be a neighbour's.
func (n *node) markCertain() {
	if n.isCertain {
		return
	}
	n.isCertain = true
	for _, below := range n.children {
		switch {
		case n.includes(below) || below.match != partMatch:
			below.markCertain()
		case below.job == nil || record.HasEnded(below.job.Occurrence): // what it has caused can be a neighbour's
			below.isCertain = true
		}
	}
}

func (n *node) needsConfirmation() bool { return n.needsErasure() && !n.isCertain }

// countParts counts the names that have the id as a part, and are the only reason to erase something.
func (p *planner) countParts() (count int) {
	for _, n := range p.order {
		if n.match == partMatch && n.leadsToErasure(map[*node]bool{}) {
			count++
		}
	}
	return count
}

// leadsToErasure reports whether a record, or one below it, needs a confirmation.
func (n *node) leadsToErasure(visited map[*node]bool) bool {
	if visited[n] {
		return false
	}
	visited[n] = true
	return n.needsConfirmation() || slices.ContainsFunc(n.children, func(below *node) bool { return below.leadsToErasure(visited) })
}

// A job that deletes an account is often named after that account, and so finds itself. It can't be erased while it runs, and it may run
// until the erasure is complete. So it is left alone, together with all that it needs to finish, and the result names it.

// callersOf returns the jobs whose handler a context may belong to. A consumer of jobs has their ids only in its cause.
func callersOf(ctx context.Context) []countersign.Subject {
	if id := jobstep.RunningJob(ctx); id != "" {
		return []countersign.Subject{record.JobSubject(id)}
	}
	return jobsNamedIn(namesOfSubject(countersign.CauseOf(ctx)))
}

// isCalledBy reports whether a record is the running job that has asked for the search.
func (p *planner) isCalledBy(n *node) bool {
	return n.job != nil && n.job.State == occurrence.InProgress && slices.Contains(p.callers, n.subject)
}

// spareCaller takes the calling job out of the erasure, if the walk has met it.
func (p *planner) spareCaller() {
	for _, n := range p.order {
		if p.isCalledBy(n) {
			p.spare(n, n)
		}
	}
}

// spare leaves a record alone because of the calling job, and so all that is erased together with that record: the steps, calls and
// children of a job, and the flow whose child it is. What these have caused is still erased.
func (p *planner) spare(n, caller *node) {
	if n.isCaller {
		return
	}
	if n.needsErasure() {
		p.records--
	}
	p.isPartial = p.isPartial || n.obstacle == obstacleUnsearched
	p.caller = caller.subject
	n.isCaller = true
	n.isTaken = false
	n.isListed = false
	n.obstacle = ""
	n.why = fmt.Sprintf(whyOfCaller, caller.subject)
	if n == caller {
		n.why = whyCaller
	}
	p.passed = slices.Insert(p.passed, 0, n)
	for _, below := range n.children {
		if n.includes(below) {
			p.spare(below, caller)
		}
	}
	for _, above := range p.order {
		switch {
		case !slices.Contains(above.children, n) || !above.includes(n):
		case above.job != nil:
			p.spare(above, caller)
		default: // a schedule, which would go on if it were spared
			above.holdBack(obstacleIncludes, n)
		}
	}
}
