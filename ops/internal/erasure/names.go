package erasure

import (
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/ops/internal/record"
)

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
