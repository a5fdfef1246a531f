# shellcheck shell=bash
# stage NAME COMMAND...: runs a command under a heading, prints how long it took, and has its status.
stage() {
  local name=$1 status=0 TIMEFORMAT
  shift
  TIMEFORMAT="== $name took %0R s, and %0U + %0S s of CPU"
  echo "== $name"
  time "$@" || status=$?
  return "$status"
}
