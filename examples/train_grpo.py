"""Example trainer: a few steps of TRL's GRPO on generated episodes, small enough for a CPU.

python train_grpo.py OUTPUT_FOLDER

It shows the wiring, and measures no learning. See "Train with TRL" in the guide "Train an agent".
"""

import os

os.environ["HF_HUB_DISABLE_TELEMETRY"] = "1"  # must be set before the imports below

import asyncio
import json
import sys
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

from datasets import Dataset
from transformers import AutoTokenizer, TrainerState
from trl import GRPOConfig, GRPOTrainer, SFTConfig, SFTTrainer

import drillyard
from drillyard.drills.rulesets.episode.generator import plan_episode
from drillyard.drills.rulesets.shift.operators.desk import Desk
from drillyard.drills.rulesets.shift.operators.expert import work_shift

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
WARM_UP_EPISODES, WARM_UP_EPOCHS = 6, 2
STEPS, GROUP_SIZE, MAX_TURNS = 3, 4, 5
TRAINING_SEEDS = range(1_000_000)  # all other seeds are for testing
SIMPLE_EVENTS = {"store-killed", "store-frozen"}
PROMPT = [{"role": "user", "content": "You are on call for TiKV. Repair the incident and report its cause."}]
TRAINER_OPTIONS = {
    "use_cpu": True,
    "bf16": False,
    "activation_checkpointing": False,
    "model_init_kwargs": {"dtype": "float32"},
    "report_to": "none",
    "save_strategy": "no",
    "logging_strategy": "no",
    "disable_tqdm": True,
}

# SmolLM2 has no format for tool calls, so these templates write and parse a short one: host {"member": "tikv1"}
CHAT_TEMPLATE = """
{%- for message in messages %}
    {{- '<|im_start|>' + message.role + '\n' }}
    {%- if message.role == 'assistant' %}
        {%- generation %}
        {{- message.content }}
        {%- for call in message.tool_calls or [] %}
            {{- call.function.name + ' ' + call.function.arguments | tojson }}
        {%- endfor %}
        {{- '<|im_end|>' }}
        {%- endgeneration %}
    {%- else %}
        {{- message.content + '<|im_end|>' }}
    {%- endif %}
{%- endfor %}
{%- if add_generation_prompt %}{{ '<|im_start|>assistant\n' }}{% endif %}"""
RESPONSE_TEMPLATE = {
    "defaults": {"role": "assistant"},
    "start_anchor": "<|im_start|>assistant\n",
    "fields": {
        "tool_calls": {
            "open_pattern": r"(?P<name>\w+) (?=\{)",
            "close": "<|im_end|>",
            "repeats": True,
            "content": "json",
            "transform": {"type": "function", "function": {"name": "{name}", "arguments": "{content}"}},
        },
        "content": {"close": "<|im_end|>", "content": "text"},
    },
}


def shorten(tool: str, step: drillyard.Step) -> str:
    """Cut a response down to the few words that the simple events need."""
    if step.is_error or step.done:
        return "error" if step.is_error else "over"
    result = step.value["result"]
    if tool == "pages":
        return " ".join(page["text"] for page in result)
    return result["state"] if tool == "host" else "ok"


class OnCall:
    """One rollout's episode. TRL calls `reset` with a row of the dataset, and makes the other methods into tools."""

    def __init__(self) -> None:
        self.env = drillyard.Environment("episode-1")

    def reset(self, seed: int, **_: Any) -> None:
        with suppress(drillyard.VoidTrial):  # `finish` then returns no reward
            self.env.reset(seed)

    def pages(self, wait_s: int) -> str:
        """Get your unread alerts.

        Args:
            wait_s: Seconds to wait for one.
        """
        return self._call("pages", wait_s=wait_s)

    def host(self, member: str) -> str:
        """Look at a member's process.

        Args:
            member: A name such as tikv1.
        """
        return self._call("host", member=member)

    def service(self, member: str, command: str) -> str:
        """Control a member's process.

        Args:
            member: A name such as tikv1.
            command: start, stop or restart.
        """
        return self._call("service", member=member, command=command)

    def diagnose(self, cause: str, subject: str) -> str:
        """Submit the cause of the incident.

        Args:
            cause: A cause such as killed or frozen.
            subject: The member.
        """
        return self._call("diagnose", cause=cause, subject=subject)

    def _call(self, tool: str, **arguments: Any) -> str:
        return shorten(tool, self.env.step(tool, arguments))


def format_call(tool: str, arguments: dict[str, Any] | str) -> str:
    values = arguments if isinstance(arguments, str) else ", ".join(map(str, arguments.values()))
    return f"{tool}({values})"


def episode_reward(environments: list[OnCall], trainer_state: TrainerState, **_: Any) -> list[float | None]:
    """Finish and print a group's episodes. A void one has the reward None, which TRL leaves out of the advantages."""
    episodes = [one.env for one in environments]
    rewards = [env.finish().reward for env in episodes]
    print(f"step {trainer_state.global_step + 1}: rewards {json.dumps(rewards)}")
    for env in episodes:
        print(f"  seed {env.seed}:", *(format_call(*call) for call in env.calls), flush=True)
    return rewards


class Diagnosed(Exception):
    """The expert has reported the cause, which is its last step in a simple event."""


class Demonstration:
    """Passes the calls of the operator `expert` to an episode, and keeps those that `OnCall` offers as a chat."""

    def __init__(self, env: drillyard.Environment) -> None:
        self.env = env
        self.messages = list(PROMPT)

    async def call(self, tool: str, arguments: dict[str, Any]) -> drillyard.Step:
        step = self.env.step(tool, arguments)
        if step.done:
            raise RuntimeError(f"episode {self.env.seed} ended before the expert's diagnosis: {step.text}")
        if hasattr(OnCall, tool) and "show" not in arguments:
            self.messages.append({"role": "assistant", "content": f"{tool} {json.dumps(arguments)}"})
            self.messages.append({"role": "tool", "content": shorten(tool, step)})
        if tool == "diagnose":
            raise Diagnosed
        return step


def demonstrate(seed: int) -> list[dict[str, str]]:
    with drillyard.Environment("episode-1") as env, suppress(Diagnosed):
        demonstration = Demonstration(env)
        env.reset(seed)
        asyncio.run(work_shift(Desk(demonstration)))  # type: ignore[arg-type]  # a desk needs only `call`
    return [*demonstration.messages, {"role": "assistant", "content": "Done."}]


def warm_up(seeds: list[int], folder: Path) -> None:
    """Teach the model the format of calls. Otherwise every reward would be 0, and GRPO would have no gradient."""
    tokenizer = AutoTokenizer.from_pretrained(MODEL)
    tokenizer.chat_template = CHAT_TEMPLATE
    config = SFTConfig(
        output_dir=str(folder),
        num_train_epochs=WARM_UP_EPOCHS,
        per_device_train_batch_size=1,
        learning_rate=3e-4,
        assistant_only_loss=True,
        **TRAINER_OPTIONS,
    )
    dataset = Dataset.from_list([{"messages": demonstrate(seed)} for seed in seeds])
    trainer = SFTTrainer(MODEL, args=config, train_dataset=dataset, processing_class=tokenizer)
    trainer.train()
    trainer.save_model()


def train(model: Path, seeds: list[int], folder: Path) -> None:
    tokenizer = AutoTokenizer.from_pretrained(model, padding_side="left")
    tokenizer.response_template = RESPONSE_TEMPLATE
    config = GRPOConfig(
        output_dir=str(folder),
        max_steps=STEPS,
        num_generations=GROUP_SIZE,  # TRL repeats each row this often, so a group shares its seed
        per_device_train_batch_size=GROUP_SIZE,
        max_tool_calling_iterations=MAX_TURNS,
        max_completion_length=160,
        temperature=1.2,  # a group in which all rewards are equal gives no gradient
        learning_rate=1e-5,
        **TRAINER_OPTIONS,
    )
    trainer = GRPOTrainer(
        str(model),
        args=config,
        train_dataset=Dataset.from_list([{"prompt": PROMPT, "seed": seed} for seed in seeds]),
        processing_class=tokenizer,
        environment_factory=OnCall,
        reward_funcs=episode_reward,
    )
    trainer.train()
    trainer.save_model()


def is_simple(seed: int) -> bool:
    _, (event,) = plan_episode(level=1, seed=seed)
    return event.criteria.name in SIMPLE_EVENTS


def main(folder: Path) -> None:
    seeds = filter(is_simple, TRAINING_SEEDS)
    warm_up(list(islice(seeds, WARM_UP_EPISODES)), folder / "warm-up")
    train(folder / "warm-up", list(islice(seeds, STEPS)), folder / "grpo")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: python train_grpo.py OUTPUT_FOLDER")
    main(Path(sys.argv[1]))
