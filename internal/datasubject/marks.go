package datasubject

import (
	"cmp"
	"context"
	"strings"
)

// A mark replaces the first digits of a hash, and tells an erasure how to treat the record. A marked hash is still a
// valid one, and marking it again changes nothing. The marks are stored, so they must never change. The clients for
// Python and TypeScript have a copy of askerMark.
const (
	askerMark = "000000000000"
	owedMark  = "ffffffffffff"
)

func withMark(mark, hash string) string {
	if hash == "" {
		return ""
	}
	return mark + hash[len(mark):]
}

// isSameHash reports whether two hashes are equal apart from their marks.
func isSameHash(a, b string) bool { return withMark(askerMark, a) == withMark(askerMark, b) }

// AsAsker returns the label of a job that l's person and tenant have asked for, and that others may share. An erasure
// never cancels such a job, and the job's own work does not inherit the label: see [LabelToPassOn].
func (l Label) AsAsker() Label {
	return Label{Subject: withMark(askerMark, l.Subject), Tenant: withMark(askerMark, l.Tenant)}
}

// IsAsker reports whether a hash is from [Label.AsAsker].
func IsAsker(hash string) bool { return strings.HasPrefix(hash, askerMark) }

// AsOwed returns the label of the work that a flow's undo or clean-up causes, such as a refund. l is the flow's label.
// The erasure of the person waits for that work. An asker stays an asker.
func (l Label) AsOwed() Label {
	if !IsAsker(l.Subject) {
		l.Subject = withMark(owedMark, l.Subject)
	}
	return l
}

// IsOwed reports whether a hash is from [Label.AsOwed].
func IsOwed(hash string) bool { return strings.HasPrefix(hash, owedMark) }

// IsOwedTo reports whether l is from [Label.AsOwed], and is about the person who has this [Hash].
func (l Label) IsOwedTo(hash string) bool {
	return IsOwed(l.Subject) && (isSameHash(l.Subject, hash) || isSameHash(l.Subject, HashInherited(hash)))
}

// ForUndo is [ForHandler] for a flow's undo or clean-up: see [Label.AsOwed].
func ForUndo(ctx context.Context) context.Context { return WithSlot(ctx, Of(ctx).AsOwed(), new(Slot)) }

// ForJob returns the label of a new job. l is the label of the request or handler that enqueues it. uniqueKey and
// subject are the job's own options, and can be empty.
//
// Several people and tenants can share a job with a unique key, so it has l's tenant only as its asker. The same goes
// for l's person, unless the key names that person: see [Label.ForKey].
func (l Label) ForJob(uniqueKey, subject string) Label {
	job := l
	switch {
	case subject != "":
		job = l.Named(subject)
	case uniqueKey != "":
		job.Subject = cmp.Or(l.ForKey(uniqueKey).Subject, l.AsAsker().Subject)
	}
	if uniqueKey != "" {
		job.Tenant = withMark(askerMark, cmp.Or(job.Tenant, l.Tenant))
	}
	return job
}
