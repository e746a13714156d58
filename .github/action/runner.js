// The parts of the GitHub Actions runner's protocol that the action needs. It has no dependencies, so it needs no build.
'use strict'

const { spawnSync } = require('node:child_process')
const { randomUUID } = require('node:crypto')
const fs = require('node:fs')

class StepFailed extends Error {}

function input(name) {
  return (process.env[`INPUT_${name.toUpperCase()}`] ?? '').trim()
}

/** Append values to the runner's file GITHUB_ENV, GITHUB_OUTPUT or GITHUB_STATE. */
function record(file, values) {
  for (const [name, value] of Object.entries(values)) {
    const delimiter = randomUUID()
    fs.appendFileSync(process.env[file], `${name}<<${delimiter}\n${value}\n${delimiter}\n`)
  }
}

/** Return the job's environment without the variables that would mix its Python packages with Drillyard's. */
function isolatedEnvironment() {
  const foreign = /^(PYTHON(PATH|HOME)|PIP_(TARGET|PREFIX|ROOT|USER|PYTHON|CONSTRAINT|REQUIRE_HASHES|NO_DEPS))$/
  return Object.fromEntries(Object.entries(process.env).filter(([name]) => !foreign.test(name)))
}

/** Run a program without a shell. Return its output if `capture` is set, and otherwise send it to the job's log. */
function run(program, args, { failure, capture = false }) {
  const stdio = ['ignore', capture ? 'pipe' : 'inherit', 'inherit']
  const ended = spawnSync(program, args, { stdio, env: isolatedEnvironment(), encoding: 'utf8' })
  if (ended.status !== 0) {
    throw new StepFailed(`${failure} (${ended.error?.message ?? ended.signal ?? `exit code ${ended.status}`})`)
  }
  return ended.stdout
}

/** Run a step, and report its failure as an annotation on the job. */
function step(body) {
  try {
    body()
  } catch (error) {
    if (!(error instanceof StepFailed)) throw error
    console.log(`::error::${error.message.replace(/[%\r\n]/g, encodeURIComponent)}`)
    process.exitCode = 1
  }
}

module.exports = { StepFailed, input, isolatedEnvironment, record, run, step }
