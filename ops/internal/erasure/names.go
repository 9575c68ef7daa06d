package erasure

import (
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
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
		return nil
	case job.Schedule != "":
		return []string{job.Schedule}
	case isChild:
		return []string{parent, step, job.UniqueKey, job.OrderKey}
	}
	return []string{job.IdempotencyID, job.UniqueKey, job.OrderKey}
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

var (
	digitRuns   = regexp.MustCompile(`[0-9]+`)
	uuids       = regexp.MustCompile(`(?i)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)
	addresses   = regexp.MustCompile(`[\pL\pN._%+-]+@[\pL\pN-]+(\.[\pL\pN-]+)+`)
	tokens      = regexp.MustCompile(`_[0-9A-Za-z]{10,}`) // as in cus_NffrFeUfNV2Hib
	generatedID = regexp.MustCompile(`^[A-Z2-7]{26}$`)    // by rand.Text, for a job that is recorded without an id
)

const uuidShape = "UUID"

// shapeOf returns what "customer-7" and "customer-70" have in common, or two mail addresses, or two UUIDs.
func shapeOf(name string) string {
	name = addresses.ReplaceAllString(name, "ADDRESS")
	name = uuids.ReplaceAllString(name, uuidShape)
	name = tokens.ReplaceAllString(name, "_0")
	return digitRuns.ReplaceAllString(name, "0")
}

// isBareID reports whether an id is only numbers or a UUID. Its shape then does not say whether it is that of a person or of an order.
func isBareID(id string) bool {
	shape := shapeOf(id)
	return shape == uuidShape || strings.TrimFunc(shape, func(r rune) bool { return r == '0' || inspect.IsSeparator(r) }) == ""
}

// hasOtherID reports whether a name has a part with the shape of id. The names must not have id itself. For a bare id the whole name
// must have the shape, because most names have some number.
func hasOtherID(names []string, id string) bool {
	shape, isBare := shapeOf(id), isBareID(id)
	return slices.ContainsFunc(names, func(name string) bool {
		return shapeOf(name) == shape || (!isBare && inspect.HasPart(shapeOf(name), shape))
	})
}

// isChosenName reports whether the application has chosen a name, and has not made it from the id of a job.
func isChosenName(name string) bool {
	return name != "" && !generatedID.MatchString(name) && len(jobsNamedIn([]string{name})) == 0
}
