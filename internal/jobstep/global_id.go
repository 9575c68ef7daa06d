package jobstep

import "github.com/countersign/countersign/internal/digest"

// globalIDTag is a part of every GlobalID, so it must never change.
const globalIDTag = "countersign/occurrence-global/v1"

// GlobalID returns the id under which other systems know a job of a store.
func GlobalID(storeID, job string) string { return digest.Of(globalIDTag, storeID, job) }
