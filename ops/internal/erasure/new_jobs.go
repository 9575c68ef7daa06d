package erasure

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops/internal/record"
)

// A row of new_jobs is judged like the job that it asks for, also when it is a dead letter: by its tenant, its names and its cause.
//
// A worker can turn a row into a job at any time. So each search reads the rows before the queues, and a record stays until a search
// has shown that no row or job depends on its link.

// addNewJobs adds the rows that have the id, or to which another record can lead. It must be the planner's first read.
func (p *planner) addNewJobs(ctx context.Context) error {
	all, err := p.NewJobs(ctx, p.query.Scan)
	if err != nil {
		return err
	}
	p.hasMoreNewJobs = all.IsCut
	for _, row := range all.Rows {
		names := row.Names()
		job := row.JobID()
		hasLink := row.Cause != "" || job != "" || len(namedIn(names)) > 0
		if !hasLink && !row.IsRefused && matchOf(names, p.query.ID) == noMatch { // a letter is also searched for the id in its content
			continue
		}
		n := p.add(row.Subject(), names)
		n.newJob = &row
		n.tenant = row.Scope.Namespace
		n.isRead = true
		n.isExpanded = true // it has not run, and so has caused nothing
		n.hasData = true
		if job == p.query.ID {
			n.match = wholeMatch
		}
		if job != "" {
			p.link(n, record.JobSubject(job))
		}
		p.linkToCause(n, row.Cause)
	}
	return nil
}

// noteOwnNewJobs takes the rows in the tenant's queue. It belongs to step 1 of the search.
func (s *tenantSearch) noteOwnNewJobs(context.Context) error {
	for _, row := range s.allNewJobs {
		if row.Scope == s.tenant.Scope() {
			s.newJobs = append(s.newJobs, row)
			s.noteRequest(row.Cause)
		}
	}
	return nil
}

// noteNeighboursOfNewJobs belongs to step 3.
func (s *tenantSearch) noteNeighboursOfNewJobs() {
	for _, row := range s.allNewJobs {
		if row.Scope == s.tenant.Scope() || !namesTenant(row.Scope.Namespace) {
			continue
		}
		s.noteNeighbour(row.Cause)
		if s.leadsTo(row.Cause) {
			s.leftAlone.add(note{subject: row.Subject(), why: whyOfNeighbour})
		}
	}
}

// followToNewJobs takes the rows without a tenant to which a taken record leads. They lead nowhere, so once is enough.
func (s *tenantSearch) followToNewJobs(context.Context) error {
	hashes := s.hashes()
	var askers []string
	for _, hash := range hashes {
		askers = append(askers, datasubject.Label{Tenant: hash}.AsAsker().Tenant)
	}
	for _, row := range s.allNewJobs {
		hasTenant := row.Scope == s.tenant.Scope() || namesTenant(row.Scope.Namespace)
		isHeir := slices.Contains(hashes, row.Label.Tenant)
		isAsked := slices.Contains(askers, row.Label.Tenant)
		switch {
		case hasTenant:
		case isAsked && !row.IsRefused && takesSharedRow(row, s.Now):
			s.blocked.add(note{subject: row.Subject(), obstacle: obstacleSharedJob})
		case isAsked && !row.IsRefused:
			s.leaveShared(row.Subject(), row.Kind)
		case isAsked || isHeir || s.leadsTo(row.Cause, row.ID, row.UniqueKey, row.OrderKey):
			s.newJobs = append(s.newJobs, row)
		}
	}
	return nil
}

// deleteNewJobs is the beginning of step 1, so that the rows don't become jobs and run. A row can be the only link to the request that
// has caused it, so such requests go first.
func (r *tenantRun) deleteNewJobs(ctx context.Context) error {
	s := r.search
	if len(s.newJobs) == 0 {
		return nil
	}
	isCause := map[countersign.Subject]bool{}
	for _, row := range s.newJobs {
		isCause[row.Cause] = true
	}
	for _, subject := range s.received {
		if !isCause[subject] {
			continue
		}
		if err := r.eraseOne(ctx, subject); err != nil {
			return err
		}
	}
	var keys []string
	for _, row := range s.newJobs {
		if slices.ContainsFunc(s.blocked, func(n note) bool { return n.subject == row.Cause && s.requests[row.Cause] }) {
			s.isRefused = true // the row stays, so that the next call finds its request
		} else {
			keys = append(keys, row.Key)
		}
	}
	r.memory.erasedLinks = s.links
	return inSteps(&r.progress, keys, jobsOfStep, func(some []string) error { return s.Port.DeleteNewJobs(ctx, some) })
}

// subjectsOf returns the subjects of the first rows.
func subjectsOf(rows []inspect.NewJob) (subjects []countersign.Subject) {
	for _, row := range rows[:min(len(rows), mostWorkListed)] {
		subjects = append(subjects, row.Subject())
	}
	return subjects
}

// newJobsOfID returns the rows of the tenants that the id names.
func (p *planner) newJobsOfID(ctx context.Context) ([]inspect.NewJob, error) {
	all, err := p.NewJobs(ctx, p.query.Scan)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(all.Rows), func(row inspect.NewJob) bool { return row.Scope.Namespace != p.query.ID }), nil
}
