package watermill

import "github.com/countersign/countersign/internal/lockstep"

// If this line does not compile, the module and the library are of different releases.
const _ = lockstep.UpdateAllCountersignModulesTogether016
