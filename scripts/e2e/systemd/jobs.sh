#!/usr/bin/env bash
# A night's jobs, as people write them for cron. run.sh runs them on a plain directory and as a task.
#
#   jobs.sh DIRECTORY           run the next night's jobs
#   jobs.sh DIRECTORY report    print the results
set -euo pipefail
export HOME=/tmp
cd "$1"

report() {
  find . -type d | sort
  find . -type f -exec cksum {} + | sort -k 3
  find mirror unpacked -type f -printf '%p %T@\n' | sort
  /opt/duckdb/bin/duckdb -csv -c "select count(*), sum(n) from 'lake/*/*.parquet'"
}

first_night() {
  mkdir -p out/{inbox,archive,lake,exports,copies}
  printf 'total: exports/countries.csv\n\twc -l <$< >$@\n\techo built >>builds\n' >out/Makefile
  echo de | tee out/exports/{countries,stale}.csv >/dev/null
  touch -d '30 days ago' out/exports/*.csv
}

night() {
  local night file staged
  echo night >>nights
  night=$(wc -l <nights)
  case $night in
    2) echo de >exports/countries.csv ;; # the same content, which the next night's cleanup must spare
    3) find exports -type f -mtime +7 -delete && rm archive/* && rm -r copies/1 ;;
  esac
  make --silent
  if [ "$night" != 3 ]; then
    for file in a b c; do echo "$file" >"inbox/$night$file"; done
    for file in inbox/*; do mv "$file" archive; done
  fi
  rsync -a --delete --itemize-changes /opt/source/ mirror | { grep '^>' || true; } >>transfers
  cp -r mirror "copies/$night"
  unzip -q -o /opt/source.zip -d unpacked
  staged=$(mktemp -d -p .)
  /opt/duckdb/bin/duckdb -c "copy (select range * $night as n from range(1000)) to '$staged/part.parquet'"
  mv "$staged" "lake/night=$night"
}

[ -d out ] || first_night
cd out
if [ "${2:-}" = report ]; then report; else night; fi
