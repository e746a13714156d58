// Installs Drillyard from this checkout into an environment of its own, and starts a cluster.
'use strict'

const { spawnSync } = require('node:child_process')
const { randomBytes } = require('node:crypto')
const fs = require('node:fs')
const path = require('node:path')
const { StepFailed, input, isolatedEnvironment, record, run, step } = require('./runner.js')

const CHECKOUT = path.resolve(__dirname, '..', '..')
const PYTHON_VERSIONS = ['3.11', '3.12', '3.13', '3.14']
// The inputs that are passed to `drillyard up` as the option of the same name.
const UP_OPTIONS = [
  ...['pd', 'tikv', 'version', 'runtime', 'topology', 'profile', 'port'],
  ...['pd-binary', 'tikv-binary', 'pd-image', 'tikv-image', 'timeout'],
]

function upOptions() {
  const options = UP_OPTIONS.filter(input).map((name) => `--${name}=${input(name)}`)
  const relays = input('relays').toLowerCase() || 'false'
  if (relays !== 'true' && relays !== 'false') throw new StepFailed(`relays is '${relays}'; use true or false`)
  return relays === 'true' ? [...options, '--relays'] : options
}

function toolCachePythons() {
  const root = path.join(process.env.RUNNER_TOOL_CACHE ?? '', 'Python')
  if (!path.isAbsolute(root) || !fs.existsSync(root)) return []
  return fs.readdirSync(root).map((version) => path.join(root, version, process.arch, 'bin', 'python3'))
}

function isUsable(python) {
  // Debian packages ensurepip separately, and cannot create an environment without it.
  const script = 'import ensurepip, sys; print(*sys.version_info[:2], sep=".")'
  const ended = spawnSync(python, ['-I', '-c', script], { env: isolatedEnvironment(), encoding: 'utf8' })
  return ended.status === 0 && PYTHON_VERSIONS.includes(ended.stdout.trim())
}

function findPython() {
  const asked = input('python')
  const onPath = ['python3', ...PYTHON_VERSIONS.map((version) => `python${version}`)]
  const python = (asked ? [asked] : [...onPath, ...toolCachePythons()]).find(isUsable)
  if (python) return python
  const needed = `Python ${PYTHON_VERSIONS[0]} to ${PYTHON_VERSIONS.at(-1)} with the venv module`
  const problem = asked ? `${asked} is not ${needed}` : `this runner has no ${needed}`
  throw new StepFailed(`${problem}; install one with actions/setup-python, and pass its python-path as the input python`)
}

/** Install Drillyard, unless an earlier step of the job has. Return a directory that holds only its command. */
function install(directory) {
  const environment = path.join(directory, 'venv')
  const commands = path.join(directory, 'bin')
  if (fs.existsSync(path.join(commands, 'drillyard'))) return commands
  const failure = 'could not install Drillyard; see the output above'
  run(findPython(), ['-I', '-m', 'venv', '--clear', environment], { failure })
  const pip = ['-I', '-m', 'pip', 'install', '--quiet', '--disable-pip-version-check', CHECKOUT]
  run(path.join(environment, 'bin', 'python'), pip, { failure })
  fs.mkdirSync(commands, { recursive: true })
  fs.symlinkSync(path.join(environment, 'bin', 'drillyard'), path.join(commands, 'drillyard'))
  return commands
}

step(() => {
  if (process.platform === 'win32') throw new StepFailed('Drillyard does not run on Windows; use a Linux or macOS runner')
  const options = upOptions()
  const name = input('name') || `ci-${randomBytes(4).toString('hex')}`
  const directory = path.join(process.env.RUNNER_TEMP, 'drillyard')
  const home = path.resolve(process.env.DRILLYARD_HOME || path.join(directory, 'home'))
  const cluster = path.join(home, 'deployments', name)
  if (!/^[a-z0-9][a-z0-9_-]{0,31}$/.test(name)) {
    throw new StepFailed(`'${name}' is not a valid cluster name; use up to 32 lowercase letters, digits, '-' and '_'`)
  }
  // A cluster that was removed leaves its evidence behind.
  if (fs.existsSync(cluster) && fs.readdirSync(cluster).some((entry) => entry !== 'evidence')) {
    throw new StepFailed(`cluster ${name} already exists, and the end of the job would delete it; use another name`)
  }

  const commands = install(directory)
  const drillyard = path.join(commands, 'drillyard')
  process.env.DRILLYARD_HOME = home
  // Record these first, so that a cluster that fails to start can still be examined, and is removed.
  fs.appendFileSync(process.env.GITHUB_PATH, `${commands}\n`)
  record('GITHUB_STATE', { drillyard, home, name })
  record('GITHUB_ENV', { DRILLYARD_HOME: home, DRILLYARD_CLUSTER: name })
  record('GITHUB_OUTPUT', { name, evidence: path.join(cluster, 'evidence') })

  run(drillyard, ['up', `--name=${name}`, ...options], { failure: 'the cluster did not start; see the output above' })
  const failure = "could not read the cluster's endpoints"
  const connection = run(drillyard, ['connect', `--name=${name}`, '--json'], { failure, capture: true })
  const endpoints = JSON.parse(connection).pd_endpoints
  const url = `http://${endpoints[0]}`
  record('GITHUB_ENV', { PD_ENDPOINTS: endpoints.join(','), PD_URL: url })
  record('GITHUB_OUTPUT', { 'pd-endpoints': endpoints.join(','), 'pd-url': url })
})
