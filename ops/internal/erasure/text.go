package erasure

import (
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/ops/internal/record"
)

// The values of [Record].Obstacle that name no other record.
const (
	obstacleRunning    = "It is running, and its handler can still store data. Wait until the attempt has ended, or cancel it."
	obstacleStopping   = "It was cancelled, but its handler may still run and store data. Wait until that has returned, or its lease has ended."
	obstacleInDoubt    = "Nobody knows whether this call has happened, and you may need the data to find out. Resolve it first."
	obstaclePending    = "This outbox message is not published yet. Wait until a relay has sent it. If it has failed, you can send it now."
	obstacleParked     = "This outbox message is parked. Retry it or skip it first."
	obstacleShared     = "It has a unique key, so the requests of others may have been merged into it. Let it finish, or cancel it."
	obstacleUnsearched = "The search has stopped before it has looked for what this record has caused. Erase the others and search again, or scan."
	obstacleManyJobs   = "Its tenant has too many jobs for this search to find all that the schedule has recorded. It goes on until you erase it with a scan."
	obstacleNew        = "It has appeared or changed since the preview, or could not be erased then. Erase the id again."
	obstacleUnscanned  = "It has run, and only it leads to the jobs that it may have recorded. No scan has looked for those in time. Erase the id with the command, which scans."
	obstacleScanned    = "Only a scan finds it, so the preview did not have it. Erase the id again, with a scan."
	obstacleUnsent     = "This outbox message is not published yet, and may have this person's data. If it does, erase it by its subject once it is published or skipped."
	obstaclePart       = "The id is only a part of its name, or of the name of a record that leads to it, so it can be somebody else's. " +
		"If it is this person's, confirm the plan by its Seen. If it is not, search for the whole id only."
	obstacleRefused = "The store has refused to erase it. Its error says why."
)

// The values of [Record].Obstacle that name other records.
const (
	obstacleIncludes = "Its erasure includes %s, which can't be erased now."
	obstacleAwaited  = "Its parent %s is not this person's, and would be held without it. Let it finish, or cancel it."
	obstacleParent   = "It keeps a copy of its child's result, and can have worked for others too. Once it has finished, wait until retention deletes its steps, " +
		"or erase it with all its children: erase the id %s."
	obstacleStep = "It keeps the result of a step or a child that is named after the id, and can have worked for others too. Once it has finished, " +
		"wait until retention deletes its steps, or erase it with all its children: erase the id %s."
	obstacleDoubtful = "It has caused %s, which was left alone and may be this person's. If it is, erase the id %s first. " +
		"If it is not, erase only this record, by its subject, with the command."
)

// whyUnattributed is the Why of a record that MayHaveData.
const whyUnattributed = "It was sent while %s was handled, and nothing tells whose it is. If it has this person's data, erase it by its subject, with the command."

// The Why of the job that calls [Erase], and of the records that it needs.
const (
	whyCaller   = "It is the job that has asked for this erasure. Erase it by its subject once it has ended, or let retention delete it."
	whyOfCaller = "It can only be erased together with %s, which has asked for this erasure."
)

// The sentences of [Plan].Unknown that go with IsPartial.
const (
	unknownCauses = "Too many jobs were recorded at the same time to look at all of them, so jobs that these records have caused can be missing. " +
		"A scan finds them, but an erased job may no longer lead to them."
	unknownKeys    = "The id is a unique key, and its job kind has too many jobs to look at all of them, so older jobs with this key can be missing. A scan finds them."
	unknownEarlier = "The search before the erasure has not looked at all jobs, so some can be missing. A scan finds most of them."
)

// manyRecords is from how many records on a plan has a warning.
const manyRecords = 100

func keptByErasure() []string {
	return []string{
		"The ids of jobs, messages and owners stay, with their states and times, so that no work is repeated. So do the names of steps, and the evidence of deliveries.",
		"The audit log keeps its entries and their reasons, and gets one for each erasure.",
		"Events stay, and so does what observers and projections have made of them. To erase encrypted events, destroy the person's key.",
		"Your own tables, other systems, logs and backups are not touched.",
	}
}

func (p *planner) unknown() []string {
	all := []string{"Payloads are not searched. A record under another id, such as an order number, is only found if one with this id has caused it. " +
		"An outbox message is only found by its key or id, or if its key is the id of the record that has sent it. " +
		"A scan also looks into those that were sent in the first or last minute of a record, or just before a step of a flow."}
	if !p.query.Scan {
		all = append(all, "Without a scan, these are not found: names that have the id only as a part, finished jobs that have it only as their order key, "+
			"outbox messages that have it as their id but have another key, and some jobs that were recorded by a publisher, a slow handler or a pruned record. "+
			"A scan finds most of them, so a job that may lead to some is only erased after a scan.")
	}
	if p.Port == nil {
		all = append(all, "This store can't search for unique keys, order keys or the jobs of schedules.")
	}
	return append(all, p.gaps()...)
}

// gaps says where the search has stopped at a limit. An erasure with a gap is not known to be complete.
func (p *planner) gaps() (all []string) {
	if p.isPartial {
		all = append(all, unknownCauses)
	}
	if p.IsKeyPartial {
		all = append(all, unknownKeys)
	}
	return all
}

func (p *planner) warnings(taken []*node) (all []string) {
	tenants := map[string]bool{}
	for _, n := range taken {
		if n.tenant != "" {
			tenants[n.tenant] = true
		}
	}
	switch {
	case p.isCut:
		all = append(all, fmt.Sprintf("The id has more than %s, so it may not be that of one person. These are only the first.", record.Plural(p.query.limit(), "record")))
	case len(taken) >= manyRecords:
		all = append(all, fmt.Sprintf("The id has %s. Check that it is that of one person.", record.Plural(len(taken), "record")))
	}
	if parts := p.countParts(); parts > 0 {
		all = append(all, fmt.Sprintf("The id is only a part of %s, which can be somebody else's.", record.Plural(parts, "name")))
	}
	if foreign := countForeignWork(taken); foreign > 0 {
		all = append(all, fmt.Sprintf("The erasure ends %s under another id, which can be somebody else's.", record.Plural(foreign, "unfinished job")))
	}
	if len(tenants) > 1 {
		all = append(all, fmt.Sprintf("The records belong to %d tenants, in which the id can mean different people.", len(tenants)))
	}
	if p.isPartial && len(taken) > 0 {
		all = append(all, "The search could not follow all causes. Scan before you erase.")
	}
	if p.IsKeyPartial {
		all = append(all, "The search has not looked at all jobs that can have this unique key. Scan to find the older ones.")
	}
	return all
}

// countForeignWork counts the jobs that an erasure would end although the application has named them after something else.
func countForeignWork(taken []*node) (count int) {
	for _, n := range taken {
		isEnded := n.job != nil && !record.HasEnded(n.job.Occurrence) && n.obstacle == ""
		if isEnded && n.match == noMatch && !n.isIncluded && slices.ContainsFunc(n.names, isChosenName) {
			count++
		}
	}
	return count
}

func whyTaken(n, above *node) string {
	switch {
	case n.match == wholeMatch:
		return "It has the id."
	case n.match == partMatch:
		return "The id is a part of its name."
	case above == nil:
		return "It has run during the erasure."
	case above.includes(n):
		return fmt.Sprintf("It belongs to %s.", above.subject)
	case n.job == nil:
		return fmt.Sprintf("It is named after %s.", above.subject)
	}
	return fmt.Sprintf("It was caused by %s.", above.subject)
}

func consequenceOf(n *node) (text string, endsWork bool) {
	switch n.kind {
	case countersign.JobSubject:
		return consequenceOfJob(n), !record.HasEnded(n.job.Occurrence)
	case countersign.MessageSubject:
		if n.item.State == record.StateFailing {
			return "Its error and its provisional dead letter are deleted. If the message comes again, it is handled.", false
		}
		return "Its answer is deleted. If the message comes again, it is not handled.", false
	case countersign.DeliverySubject:
		return "Its dead letters, refusals and error are deleted. A dead letter can be the only copy of its message.", false
	case countersign.EffectSubject:
		return "The outbox message and its receipt are deleted.", false
	case countersign.ScheduleSubject:
		return "The schedule is removed, and all its jobs are erased. Make sure that your program does not set it again.", true
	case countersign.PartitionSubject:
		return "The observer's errors are deleted. The events stay.", false
	}
	if strings.HasPrefix(string(n.subject), string(record.OwnerSubject(reserved.Prefix))) {
		return "These outbox messages and their receipts are deleted. Those that are not due yet are never sent.", false
	}
	return "The owner is closed for good. Its history, inbox, outbox messages, timers and its part of the projections are deleted.", n.item.State == "open"
}

func consequenceOfJob(n *node) string {
	switch isFinished := record.HasEnded(n.job.Occurrence); {
	case isFinished && n.isFlow():
		return "Its input, steps, signals and result are deleted, with those of its children."
	case isFinished:
		return "Its payload, errors and steps are deleted."
	case !n.isFlow():
		return "The job ends for good, and never runs again. Its payload, errors and steps are deleted."
	}
	return "The flow ends for good with its children, and undoes nothing: what it has charged or reserved stays so. Its input, steps and signals are deleted."
}
